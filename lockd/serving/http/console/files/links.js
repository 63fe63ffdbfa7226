// Builds the links between the console's pages.

import { h, said } from "./dom.js";

/** Returns the relative URL of a page. Fields without a value are left out. */
export function pageUrl(page, fields = {}) {
  const query = new URLSearchParams(Object.entries(fields).filter(([, value]) => value));
  return query.size ? `${page}?${query}` : page;
}

/** Returns a link to a lock's page. `period` has the URL fields of the period that its timeline is to show. */
export const lockLink = (name, period) =>
  h("a", { href: pageUrl("lock", { name, ...period }), class: "name" }, said(name));

/** Returns the fields of the timeline's address that select exactly one owner. The field `owner` matches substrings. */
export const onlyOwner = (label) => (label ? { label } : { unnamed: "on" });

/** Returns a link to the timeline of an owner. `period` has the URL fields of the period to show. */
export const ownerLink = (owner, period = {}) =>
  owner
    ? h("a", { href: pageUrl("timeline", { by: "owner", ...onlyOwner(owner), ...period }) }, said(owner))
    : "an unnamed owner";
