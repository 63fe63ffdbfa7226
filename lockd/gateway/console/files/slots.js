// Shows which slots of a semaphore are held, and by whom.

import { h, saidOnOneLine } from "./dom.js";
import { slotRanges } from "./modes.js";

const CELLS_MAX = 64; // A larger semaphore is described in text.

/** Returns how many slots a lock has, and how many are held and reserved. Returns null if it is not a semaphore. */
export function semaphoreOf(lock) {
  const stated = [...lock.holders, ...lock.waiters].map((each) => each.slots);
  const total = lock.size || Math.max(0, ...stated, lock.slotsHeld ?? 0);
  return total ? { total, held: lock.slotsHeld, reserved: lock.slotsReserved } : null;
}

/** Returns a cell for each slot with its holder. After a size was lowered, this includes held slots beyond it. */
export function slotMap(lock, { total, held, reserved }) {
  const holders = new Map(lock.holders.flatMap((holder) => holder.heldSlots.map((slot) => [slot, holder])));
  const length = Math.max(total, ...[...holders.keys()].map((slot) => slot + 1));
  if (length > CELLS_MAX || holders.size < held) {
    const which = holders.size < held ? "The holders below have the slots" : "The held slots are";
    return h("p", {}, holders.size ? `${which} ${slotRanges([...holders.keys()])}.` : "No slot is held.");
  }
  const slots = Array.from({ length }, (_, slot) => slot).filter((slot) => slot < total || holders.has(slot));
  // The node reports only how many slots are reserved, so they can be marked only if all free ones are.
  const free = reserved > 0 && reserved === slots.length - held ? "reserved" : "free";
  const cells = slots.map((slot) => {
    const owner = holders.has(slot) && (holders.get(slot).owner || "an unnamed owner");
    const number = h("b", {}, `Slot ${slot}`, slot >= total && " (beyond the size)");
    const content = owner ? saidOnOneLine(owner, { title: owner }) : free;
    return h("li", { class: owner ? "held" : "free" }, number, " ", content);
  });
  return h("ul", { class: "slots" }, cells);
}
