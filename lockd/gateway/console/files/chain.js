// Follows the chain of waits behind a lock: its holders may be waiting for other locks, and so may their holders.

import { ask, get } from "./api.js";

export const HOLDERS_MAX = 32; // The chain is followed through at most this many holders.

/** Returns a map from the fencing token of each holder in the chain to the locks it is waiting for: [{name, lock}]. */
export async function chainOf(name, lock) {
  const found = new Map();
  const seen = new Map([[name, lock]]);
  const todo = [lock];
  while (todo.length) {
    for (const { agent, token } of todo.shift().holders) {
      if (!agent || found.has(token) || found.size === HOLDERS_MAX) continue;
      const waits = [];
      found.set(token, waits);
      for (const each of (await ask("GET", "awaited", { query: { token } })).locks) {
        if (!seen.has(each.name)) {
          seen.set(each.name, await get(each.name));
          todo.push(seen.get(each.name));
        }
        waits.push({ name: each.name, lock: seen.get(each.name) });
      }
    }
  }
  return found;
}
