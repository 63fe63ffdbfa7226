// The Quotas page, which shows how much of each quota is used, and the sizes of semaphores.

import { setSize } from "./actions.js";
import { ask, refusal } from "./api.js";
import { badge, toneOf } from "./badges.js";
import { actionsCell, byId, cell, choice, gauge, h, said, showItems, showTable, tableRow } from "./dom.js";
import { pager } from "./forms.js";
import { button, dialog, field, isBound, isOperator, live, may, node, tell } from "./frame.js";
import { lockLink, pageUrl } from "./links.js";
import { count } from "./times.js";

const LIMITS = { holds: "Held locks", waiters: "Waiters", sessions: "Sessions", runs: "Run records" };
const KINDS = [
  ["names that begin with a prefix", "prefix"],
  ["one identity", "identity"],
];
const EVERY_MS = 5000;
const ROWS = 50;
const NO_LIMIT = 2 ** 32 - 1;

function usage(used, most, isNearlyFull = false) {
  const state = !most ? "blocked" : used >= most ? "used up" : isNearlyFull && "nearly used up";
  const bar = gauge(most ? used / most : 1, toneOf(state));
  return [`${count(used)} of ${count(most)}`, state && [" ", badge(state)], bar];
}

// -- quotas

const isSame = (one, other) => one.prefix === other.prefix && one.identity === other.identity;

function showQuotas({ quotas }) {
  showTable(quotas.map(quotaRow), "No quotas are set.");
  byId("add").hidden = !isOperator();
}

function quotaRow(quota) {
  const { prefix, identity } = quota;
  const nearlyFull = node.quotas.find((each) => isSame(each, quota));
  const subject = prefix ? h("a", { href: pageUrl("locks", { prefix }), class: "name" }, said(prefix)) : said(identity);
  const limits = Object.entries(LIMITS).map(([name, label]) =>
    cell(
      label,
      quota[name]
        ? usage(quota[name].used, quota[name].most, nearlyFull?.[name])
        : h("span", { class: "faint" }, "no limit"),
    ),
  );
  const actions = [button("Change…", () => edit(quota)), button("Remove…", () => remove(quota), "danger")];
  const heading = [subject, h("small", {}, prefix ? "prefix" : "identity")];
  return tableRow({ key: JSON.stringify([prefix, identity]) }, heading, [limits, actionsCell(isOperator() && actions)]);
}

/** Opens the dialog that changes a quota, or that adds one if `quota` is null. */
function edit(quota) {
  const subject = [
    field("Applies to", choice("kind", KINDS)),
    field("Prefix or identity", h("input", { name: "subject", required: true, maxlength: 512, spellcheck: "false" })),
  ];
  const limits = Object.entries(LIMITS)
    .filter(([name]) => name !== "sessions" || !quota?.prefix)
    .map(([name, label]) =>
      field(
        label,
        h("input", { name, type: "number", min: 0, max: NO_LIMIT, value: quota?.[name]?.most }),
        name === "sessions" && "Only for an identity.",
      ),
    );
  const empty = quota ? "Clear a limit to remove it." : "Fill in at least one.";
  const hint = h("p", {}, `${empty} A limit of 0 blocks all new requests.`);
  const title = quota ? ["Change the quota of ", said(quota.prefix || quota.identity)] : "Add a quota";
  dialog(title, [!quota && subject, limits, hint], "Save", async ({ kind, subject, ...given }, { request }) => {
    const which = quota ? { prefix: quota.prefix, identity: quota.identity } : { [kind]: subject };
    const numbers = Object.entries(given).filter(([, value]) => value !== "");
    if (!numbers.length) throw refusal(quota ? "To remove all limits, use “Remove…”." : "Fill in at least one limit.");
    const cleared = Object.keys(given).filter((name) => quota?.[name] && given[name] === "");
    const changes = Object.fromEntries([...numbers, ...cleared.map((name) => [name, NO_LIMIT])]);
    await ask("POST", "quotas", { body: { ...which, ...changes, request } });
    tell("The quota was saved.");
    reloadQuotas();
  });
}

function remove({ prefix, identity }) {
  const act = async (_given, { isRepeat }) => {
    const { removed } = await ask("DELETE", "quotas", { query: { prefix, identity } });
    tell(removed || isRepeat ? "The quota was removed." : "The quota had already been removed.");
    reloadQuotas();
  };
  const text = h("p", {}, "Its limits no longer apply to new requests.");
  dialog(["Remove the quota of ", said(prefix || identity), "?"], text, "Remove", act, "danger");
}

// -- semaphores

const pages = pager(() => reloadSizes());

/** Loads a page of sizes. A user who is restricted to prefixes has to list each of them, so the pages are merged. */
async function loadSizes() {
  const query = (prefix) => ({ prefix, after: pages.cursor(), limit: ROWS });
  const found = await Promise.all(
    (isBound() ? node.prefixes : [""]).map((each) => ask("GET", "sizes", { query: query(each) })),
  );
  const byName = new Map(found.flatMap((page) => page.sizes).map((size) => [size.name, size]));
  const sizes = [...byName.keys()]
    .sort()
    .slice(0, ROWS)
    .map((name) => byName.get(name));
  const hasMore = byName.size > ROWS || found.some((page) => page.next);
  return { sizes, next: hasMore ? sizes.at(-1).name : "" };
}

function showSizes({ sizes, next }) {
  showItems("sizes", sizes.map(sizeRow), "sizes-table");
  byId("sizes-none").hidden = sizes.length > 0;
  byId("set-size").hidden = !may("ADMIN");
  pages.show(next, { isEmpty: !sizes.length });
}

function sizeRow({ name, size, held, waiters }) {
  return tableRow({ key: name }, lockLink(name), [
    cell("Slots held", `${count(held)} of ${count(size)}`, gauge(held / size)),
    cell("Queue", waiters > 0 && badge("waiting", `${count(waiters)} waiting`)),
    actionsCell(may("ADMIN") && button("Resize…", () => setSize(name, size, reloadSizes))),
  ]);
}

const reloadQuotas = live(() => ask("GET", "quotas"), showQuotas, EVERY_MS);
const reloadSizes = live(loadSizes, showSizes, EVERY_MS);
byId("add").onclick = () => edit(null);
byId("set-size").onclick = () => setSize("", 0, reloadSizes);
