// The tokens page, which creates, lists and revokes access tokens.

import { Problem, ask } from "./api.js";
import { byId, h, put, said } from "./dom.js";
import { dialog, field, live, node, tell } from "./frame.js";
import { clock, moment } from "./times.js";

const ROLES = { READ: "look", LOCK: "look, and take locks", ADMIN: "everything" };
const PAGES_MAX = 100;

async function load() {
  const tokens = [];
  let after = "0";
  try {
    for (let calls = 0; calls < PAGES_MAX; calls++) {
      const page = await ask("GET", "tokens", { query: { after, limit: 100 } });
      tokens.push(...page.tokens);
      after = page.next;
      if (after === "0") break;
    }
  } catch (problem) {
    if (problem instanceof Problem && problem.status === 403) return null;
    throw problem;
  }
  return tokens;
}

function show(tokens) {
  const isOpen = !node.identity; // The cluster has no authentication.
  byId("make").hidden = !tokens || isOpen;
  byId("table").hidden = !tokens?.length;
  byId("none").hidden = Boolean(tokens?.length);
  byId("none").textContent = isOpen
    ? "This cluster asks nobody who they are, and so has no tokens. The section auth of cluster.yml changes that."
    : tokens
      ? "No tokens were made. Those that cluster.yml declares are not listed."
      : "Only an admin whose token is for all names may see the tokens.";
  put(byId("rows"), (tokens ?? []).map(line));
}

function line(token) {
  const prefixes = token.prefixes.map((prefix) => [said(prefix), h("br")]);
  return h(
    "tr",
    { key: token.tokenId },
    h("th", { scope: "row" }, said(token.name)),
    h("td", { "data-label": "May" }, ROLES[token.role] ?? token.role),
    h("td", { "data-label": "Locks that begin with" }, prefixes.length ? prefixes : "all locks"),
    h("td", { "data-label": "Made" }, moment(token.createdMs), token.createdBy && [" by ", said(token.createdBy)]),
    h("td", {}, h("button", { type: "button", class: "danger", onclick: () => revoke(token) }, "Revoke…")),
  );
}

function revoke(token) {
  const text = h("p", {}, "Whoever uses it is shut out at once. What was done with it stays, locks that are held too.");
  dialog(
    ["Revoke token ", String(token.tokenId), " of ", said(token.name), "?"],
    text,
    "Revoke it",
    async () => {
      await ask("DELETE", `tokens/${token.tokenId}`);
      tell(["The token of ", said(token.name), " is revoked."]);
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

function make() {
  if (!crypto.subtle) {
    tell("A browser makes tokens over https alone. Use: lockd token create NAME --role ROLE", "failed");
    return;
  }
  const options = Object.entries(ROLES).map(([value, text]) => h("option", { value }, text));
  const fields = [
    field(
      "Who is it for?",
      h("input", { name: "name", required: true, maxlength: 64, pattern: "[A-Za-z0-9._@:\\-]+" }),
      "Letters, digits and . _ @ : -",
    ),
    field("May", h("select", { name: "role" }, options)),
    field(
      "Locks that begin with",
      h("input", { name: "prefixes", spellcheck: "false" }),
      "Several with blanks between them. Empty: all locks.",
    ),
  ];
  dialog("Make a token", fields, "Make it", async ({ name, role, prefixes }) => {
    const secret = newSecret();
    const hash = new Uint8Array(await crypto.subtle.digest("SHA-256", new TextEncoder().encode(secret)));
    const secretSha256 = btoa(String.fromCharCode(...hash));
    const id = btoa(String.fromCharCode(...crypto.getRandomValues(new Uint8Array(16))));
    const request = { id, notAfterMs: Math.round(clock()) + 240_000 };
    const names = prefixes.split(/\s+/).filter(Boolean);
    await ask("POST", "tokens", { body: { name, role, prefixes: names, secretSha256, request } });
    showSecret(name, secret);
    reload();
  });
}

function showSecret(name, secret) {
  const shown = h("input", { readonly: true, value: secret, spellcheck: "false", class: "secret" });
  const fields = [
    h("p", {}, "Copy it now. Nobody can show it again: the cluster keeps its hash alone."),
    field("Token", shown),
  ];
  dialog(["The token of ", said(name)], fields, "Copy it, and close", async () => {
    try {
      await navigator.clipboard.writeText(secret);
    } catch {
      throw new Problem(0, "", "This browser lets no page copy. Copy the token by hand, then close this", "");
    }
    tell("The token is copied.");
  });
  shown.select();
}

const reload = live(load, show, 5000);
byId("make").onclick = make;
