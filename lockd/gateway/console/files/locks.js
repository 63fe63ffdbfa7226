// The Locks page, which searches, sorts and groups the locks that are held or waited for.

import { take } from "./acquiring.js";
import { byId, h, joined, put, said } from "./dom.js";
import { pager, searchForm } from "./forms.js";
import { button, live, may } from "./frame.js";
import { pageUrl } from "./links.js";
import { loadLocks, showLocks, summary } from "./lock_list.js";
import { plural } from "./times.js";

const ROWS = 50;

const form = byId("search");
const pages = pager(() => reload());
const wanted = searchForm(form, pages.restart);

function show(found) {
  showLocks(found);
  put(byId("summary"), summary());
  put(byId("where"), where(found));
  pages.show(found.next, { pages: Math.ceil(found.totalRows / ROWS), isEmpty: !found.rows.length });
  byId("take").hidden = !may("LOCK");
  const sort = found.wanted.sort || "name";
  for (const each of sortButtons) {
    const isDescending = sort.startsWith("-") !== ["age", "waiters"].includes(each.dataset.sort);
    each.parentElement.ariaSort = sort.endsWith(each.dataset.sort) ? (isDescending ? "descending" : "ascending") : null;
  }
}

function change(name, value) {
  form.elements[name].value = value;
  form.requestSubmit();
}

/** Returns the number of results, the session that they are limited to, and links to the groups above them. */
function where({ totalLocks, wanted }) {
  const parts = (wanted.group && wanted.prefix.match(/[^/:]*[/:]+/g)) || [];
  const above = parts.map((part, index) =>
    h("a", { href: pageUrl("locks", { ...wanted, prefix: parts.slice(0, index + 1).join("") }) }, said(part)),
  );
  const top = h("a", { href: pageUrl("locks", { ...wanted, prefix: "" }) }, "All names");
  return [
    h("span", {}, plural(totalLocks, "lock matches", "locks match")),
    parts.length > 0 && h("span", {}, joined([top, ...above], " › ")),
    wanted.session &&
      h(
        "span",
        {},
        `Only session ${wanted.session} `,
        button("Show all", () => change("session", ""), "quiet"),
      ),
  ];
}

const sortButtons = document.querySelectorAll("[data-sort]");
for (const each of sortButtons) {
  const { sort } = each.dataset;
  each.onclick = () => change("sort", (wanted().sort || "name") === sort ? `-${sort}` : sort === "name" ? "" : sort);
}

const reload = live(() => loadLocks(wanted(), ROWS, pages.cursor()), show);
byId("take").onclick = () => take(wanted().prefix, reload);
