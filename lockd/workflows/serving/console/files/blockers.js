// Names the handovers that others wait for. The API gives only their IDs, which mean nothing to a person.

import { Problem, ask } from "./api.js";
import { h, said } from "./dom.js";
import { pageUrl } from "./links.js";

const known = new Map(); // Maps an ID to its handover, or to null if that is gone or the user may not see it.

const tokenOf = (owner) => /^handover:(.+)/s.exec(owner)?.[1];

async function lookUp(token) {
  try {
    const { handover } = await ask("GET", `handovers/${encodeURIComponent(token)}`);
    known.set(token, handover);
  } catch (problem) {
    if (!(problem instanceof Problem)) throw problem;
    if ([400, 403, 404].includes(problem.status)) known.set(token, null); // Otherwise the next poll tries again.
  }
}

/** Loads the handovers that these wait for. Each is loaded only once, because its database and contact never change. */
export async function loadBlockers(handovers) {
  for (const handover of handovers) known.set(handover.token, handover);
  const tokens = new Set(handovers.flatMap((handover) => handover.waitsFor.map(tokenOf)));
  await Promise.all([...tokens].filter((token) => token && !known.has(token)).map(lookUp));
}

/** Returns the owner of a lock. Another handover becomes a link, with its database and contact if they are known. */
export function blockerLink(owner) {
  const token = tokenOf(owner);
  if (!token) return said(owner);
  const { database, contact } = known.get(token) ?? {};
  const link = h("a", { href: pageUrl("handover", { token }) }, said(database || owner));
  return [link, contact && [" from ", said(contact)]];
}
