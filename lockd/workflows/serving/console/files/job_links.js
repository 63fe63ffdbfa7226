// Builds the links between the jobs of the event service.

import { h, said } from "./dom.js";
import { pageUrl } from "./links.js";

export const jobUrl = ({ process, id }) => pageUrl("job", { process, id });

/** Returns a link to a job, with the name that messages use, such as "dump_dna 21". */
export const jobLink = ({ process, id }) => h("a", { href: jobUrl({ process, id }) }, said(`${process} ${id}`));

/** Returns a function that shows whom a job waits for. Another job of its process becomes a link. */
export const ownerLink =
  ({ process }) =>
  (owner) =>
    owner.startsWith(`${process} `) ? jobLink({ process, id: owner.slice(process.length + 1) }) : said(owner);
