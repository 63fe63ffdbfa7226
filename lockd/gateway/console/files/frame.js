// The parts that all pages share: the header, the error banner, dialogs, signing in, and polling.

import { Problem, ask, keepToken, token } from "./api.js";
import { byId, h, put, said } from "./dom.js";
import { ASKS, elsewhere, status, uneasy, whose } from "./home.js";
import { duration } from "./times.js";

/** The latest Status response, or null until the first has arrived. */
export let node = null;

/** Returns whether the user has at least this role. Without authentication, everyone has every role. */
export function may(role) {
  const order = ["READ", "LOCK", "ADMIN"];
  const has = node?.callerRole;
  return !has || has === "ROLE_UNSPECIFIED" || order.indexOf(has) >= order.indexOf(role);
}

/** Returns whether the user's access token is restricted to prefixes. If so, the node reports no totals. */
export const isBound = () => node.prefixes.length > 0;

/** Shows a notice, which screen readers announce too. */
export function tell(text, kind = "done") {
  const notices = byId("notices");
  const close = () => notice.remove();
  const notice = h(
    "p",
    { class: `notice ${kind}` },
    h("span", {}, text),
    h("button", { type: "button", class: "quiet", "aria-label": "Dismiss", onclick: close }, "×"),
  );
  notices.replaceChildren(notice);
  if (kind === "done") setTimeout(close, 10_000);
}

const TICK_MS = 1000;

/** Polls `load` while the page is visible. Its result is passed to `show` every second, to keep durations current.
 *  Returns a function that reloads immediately.
 */
export function live(load, show, everyMs = 2000) {
  let found,
    loadedAt = 0,
    asked = 0,
    problem = null,
    timer = 0;

  async function poll() {
    clearTimeout(timer);
    const mine = ++asked;
    const began = performance.now();
    try {
      node ??= await status();
      const [news, seen] = await Promise.all([load(), status()]);
      if (mine !== asked) return;
      node = seen;
      [found, loadedAt, problem] = [news, performance.now(), null];
    } catch (error) {
      if (mine !== asked) return;
      if (!(error instanceof Problem)) throw error;
      problem = error;
    } finally {
      if (mine === asked && !document.hidden) {
        // A slow node is polled less often.
        timer = setTimeout(poll, Math.max(everyMs, 10 * (performance.now() - began)));
      }
    }
    draw();
  }

  function draw() {
    drawState(problem, loadedAt);
    if (found !== undefined) show(found);
    document.body.classList.toggle("old", problem !== null && found !== undefined);
  }

  document.addEventListener("visibilitychange", () => (document.hidden ? clearTimeout(timer) : poll()));
  addEventListener("lockd:signed", poll);
  setInterval(() => document.hidden || draw(), TICK_MS);
  poll();
  return poll;
}

function drawState(problem, loadedAt) {
  drawWho();
  const trouble = byId("trouble");
  const what = problem ? failed(problem, loadedAt) : node && uneasy(node);
  trouble.hidden = !what;
  put(trouble, what ?? []);
  const wantsToken = problem?.status === 401;
  if (wantsToken && !trouble.dataset.asked) askForToken(problem);
  if (wantsToken) trouble.dataset.asked = "yes";
  else delete trouble.dataset.asked;
}

/** Returns text that a screen reader announces once, even if the text around it changes every second. */
const alertText = (text) => h("strong", { role: "alert" }, text);

function failed(problem, loadedAt) {
  if (problem.status === 401) {
    return [alertText(`${ASKS} requires an access token. `), signInButton("Sign in…")];
  }
  const age = loadedAt ? ` The data shown is ${duration(performance.now() - loadedAt)} old.` : "";
  if (problem.status !== 0) return [alertText(problem.message), `.${age}`];
  return [alertText(`${problem.message}.`), `${age} Retrying automatically. `, elsewhere(node)];
}

function drawWho() {
  const who = [];
  if (node) who.push(whose(node));
  if (node?.identity) who.push(said(node.identity));
  if (token()) who.push(h("button", { type: "button", class: "quiet", onclick: signOut }, "Sign out"));
  put(
    byId("who"),
    who.map((each) => h("li", {}, each)),
  );
}

function signOut() {
  keepToken("");
  location.reload();
}

const signInButton = (text) => h("button", { type: "button", class: "main", onclick: () => askForToken() }, text);

/** Opens a dialog with a form. On submit, `act` gets the form's fields and a signal that aborts when the dialog is
 *  closed. The dialog then closes, unless `act` throws a Problem, which is displayed instead.
 */
export function dialog(title, fields, verb, act, kind = "main") {
  const wrong = h("p", { class: "wrong", role: "alert" });
  const submit = h("button", { class: kind }, verb);
  const close = () => box.close();
  const closed = new AbortController();
  async function onsubmit(event) {
    event.preventDefault();
    submit.disabled = true;
    wrong.textContent = "";
    try {
      await act(Object.fromEntries(new FormData(form)), closed.signal);
      close();
    } catch (error) {
      if (!(error instanceof Problem)) throw error;
      wrong.textContent = error.message;
    } finally {
      submit.disabled = false;
    }
  }
  const form = h(
    "form",
    { onsubmit },
    h("h2", { id: "dialog-title" }, title),
    fields,
    wrong,
    h("p", { class: "buttons" }, submit, h("button", { type: "button", onclick: close }, "Cancel")),
  );
  const box = h("dialog", { "aria-labelledby": "dialog-title" }, form);
  box.addEventListener("close", () => {
    closed.abort();
    box.remove();
  });
  document.body.append(box);
  box.showModal();
  return box;
}

let fields = 0;

/** Wraps an input with its label and an optional hint. */
export function field(label, input, hint) {
  input.id = `field-${++fields}`;
  if (hint) input.setAttribute("aria-describedby", `${input.id}-hint`);
  return h(
    "div",
    { class: "field" },
    h("label", { for: input.id }, label),
    input,
    hint && h("small", { id: `${input.id}-hint` }, hint),
  );
}

function askForToken(problem) {
  const given = token() ? "Your access token is not valid. " : "";
  const input = h("input", {
    name: "token",
    type: "password",
    required: true,
    autocomplete: "off",
    spellcheck: "false",
  });
  const fields = [
    h("p", {}, `${problem ? given : ""}Enter a lockd access token. It is stored only in this tab.`),
    field("Access token", input, "An admin can create one with: lockd token create NAME --role read"),
  ];
  dialog("Sign in", fields, "Sign in", async ({ token: text }) => {
    const before = token();
    keepToken(text.trim());
    try {
      await ask("GET", "status");
    } catch (error) {
      keepToken(before);
      throw error;
    }
    dispatchEvent(new Event("lockd:signed"));
  });
}
