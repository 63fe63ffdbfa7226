// Builds the links from an event's job to other jobs, and to the handover that has overlapped it.

import { h, said } from "./dom.js";
import { pageUrl } from "./links.js";
import { linkIfKnown } from "./work.js";

export const jobUrl = ({ process, id }) => pageUrl("job", { process, id });

/** Returns a link to a job, with the name that messages use, such as "dump_dna 21". */
export const jobLink = ({ process, id }) => h("a", { href: jobUrl({ process, id }) }, said(`${process} ${id}`));

/** Returns a function that shows whom a job waits for. Another job of its process becomes a link. */
export const ownerLink =
  ({ process }) =>
  (owner) =>
    owner.startsWith(`${process} `) ? jobLink({ process, id: owner.slice(process.length + 1) }) : said(owner);

const CORRECTIONS = {
  REPLACED: "Its database was replaced during this run",
  ROLLED_BACK: "Its database was replaced during this run, and then restored",
  DROPPED: "Its database was dropped during this run",
  UNKNOWN: "Its database may have changed during this run",
};

/** Says what a handover has done to a job's database, with a link to that handover. Returns null if none has. */
export function correctionOf({ correction }) {
  if (!correction) return null;
  const { kind, handover, url } = correction;
  const by = Boolean(handover) && [", by ", linkIfKnown(url, ["handover ", said(handover)])];
  return h("span", {}, h("strong", {}, CORRECTIONS[kind] ?? CORRECTIONS.UNKNOWN), by, ".");
}
