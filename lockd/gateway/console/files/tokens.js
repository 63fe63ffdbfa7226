// The tokens page, which creates, lists and revokes access tokens.

import { ask, refusal, unlessRefused } from "./api.js";
import { byId, cell, choice, h, said, showTable, tableRow } from "./dom.js";
import { dialog, field, live, node, tell } from "./frame.js";
import { clock, duration } from "./times.js";

const ROLES = { READ: "inspect locks", LOCK: "also acquire and release locks", ADMIN: "full access" };
const PAGES_MAX = 100;
const NAME_RULE = "made of letters, digits and the characters . _ @ : - only";

async function load() {
  const tokens = [];
  let after = "0";
  for (let calls = 0; calls < PAGES_MAX; calls++) {
    const page = await ask("GET", "tokens", { query: { after, limit: 100 } });
    tokens.push(...page.tokens);
    after = page.next;
    if (after === "0") break;
  }
  return tokens;
}

function show(tokens) {
  const isOpen = !node.identity; // The cluster has no authentication.
  byId("make").hidden = !tokens || isOpen;
  const none = isOpen
    ? "Authentication is off, so there are no access tokens. To turn it on, add an auth section to cluster.yml."
    : tokens
      ? "No access tokens have been created. Tokens declared in cluster.yml are not listed."
      : "Viewing access tokens requires an unrestricted admin token.";
  showTable((tokens ?? []).map(line), none);
}

function line(token) {
  const prefixes = token.prefixes.map((prefix) => [said(prefix), h("br")]);
  return tableRow({ key: token.tokenId }, said(token.name), [
    cell("ID", token.tokenId),
    cell("Role", token.role.toLowerCase()),
    cell("Prefixes", prefixes.length ? prefixes : "all locks"),
    cell("Age", h("span", { title: "not counting outages" }, duration(clock() - token.createdMs))),
    cell("Created by", said(token.createdBy)),
    h("td", {}, h("button", { type: "button", class: "danger", onclick: () => revoke(token) }, "Revoke…")),
  ]);
}

function revoke(token) {
  const text = h("p", {}, "The token stops working immediately. Locks that were acquired with it stay held.");
  dialog(
    ["Revoke token ", String(token.tokenId), " of ", said(token.name), "?"],
    text,
    "Revoke",
    async (_given, { isRepeat }) => {
      const { revoked } = await ask("DELETE", `tokens/${token.tokenId}`);
      tell(["The token of ", said(token.name), revoked || isRepeat ? " was revoked." : " had already been revoked."]);
      reload();
    },
    "danger",
  );
}

/** Returns a random secret in the same format as `lockd token create`. */
function newSecret() {
  const text = btoa(String.fromCharCode(...crypto.getRandomValues(new Uint8Array(32))));
  return `lockd_${text.replaceAll("+", "-").replaceAll("/", "_").replaceAll("=", "")}`;
}

function prefixesIn(text) {
  const [odd] = text.match(/[*;"'‘-‟]/) ?? [];
  if (odd) throw refusal(`“Prefixes” contains ${odd}, which would be part of a name. Write them like this: ci/ db/`);
  const prefixes = text.split(/[\s,]+/).filter(Boolean);
  if (text && !prefixes.length) throw refusal("“Prefixes” contains no prefix. Leave it empty for all locks.");
  return prefixes;
}

function make() {
  if (!crypto.subtle) {
    tell("Creating a token in the browser requires HTTPS. Use: lockd token create NAME --role ROLE", "failed");
    return;
  }
  const roles = Object.entries(ROLES).map(([role, text]) => [`${role.toLowerCase()}: ${text}`, role]);
  const fields = [
    field(
      "Name",
      h("input", { name: "name", required: true, maxlength: 64, pattern: "[\\w.@:\\-]+", title: NAME_RULE }),
      `The caller's identity. It must be ${NAME_RULE}.`,
    ),
    field("Role", choice("role", roles)),
    field(
      "Prefixes",
      h("input", { name: "prefixes", spellcheck: "false" }),
      "Lock name prefixes, separated by spaces or commas. Leave empty for all locks.",
    ),
  ];
  const secret = newSecret(); // A repeated submission must be for the same token.
  let dismiss;
  dialog("Create an access token", fields, "Create", async ({ name, role, prefixes }, { request }) => {
    const hash = new Uint8Array(await crypto.subtle.digest("SHA-256", new TextEncoder().encode(secret)));
    const secretSha256 = btoa(String.fromCharCode(...hash));
    try {
      await ask("POST", "tokens", { body: { name, role, prefixes: prefixesIn(prefixes), secretSha256, request } });
    } catch (problem) {
      const unseen = " may have been created, but was not shown. If you do not get to see it, revoke it below.";
      if (problem.mayBeDone) dismiss = tell(["A token of ", said(name), unseen], "failed");
      throw problem;
    } finally {
      reload();
    }
    dismiss?.();
    showSecret(name, secret);
  });
}

function showSecret(name, secret) {
  const shown = h("input", { readonly: true, value: secret, spellcheck: "false", class: "secret" });
  const fields = [
    h("p", {}, "Copy the token now. It cannot be shown again, because the cluster stores only its hash."),
    field("Access token", shown),
  ];
  dialog(["The token of ", said(name)], fields, "Copy and close", async () => {
    try {
      await navigator.clipboard.writeText(secret);
    } catch {
      throw refusal("The browser blocked the clipboard. Copy the token manually.");
    }
    tell("The token was copied.");
  });
  shown.select();
}

const reload = live(() => unlessRefused([403], load()), show, 5000);
byId("make").onclick = make;
