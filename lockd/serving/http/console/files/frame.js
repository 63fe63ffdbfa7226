// The parts that all pages share: the header, the error banner, dialogs, signing in, and polling.

import { Problem, ask, keepToken, refusal, token } from "./api.js";
import { buttonRow, byId, codePoint, exactInput, h, listItems, put, said } from "./dom.js";
import { inWords, submitter, trimmed } from "./forms.js";
import { ASKS, elsewhere, health, status, uneasy, whose } from "./home.js";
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

/** Returns whether a hold or a session has the user's identity, which releasing or closing it requires. */
export const isMine = ({ identity }) => identity === node.identity;

/** Returns whether the user may administer the cluster itself. */
export const isOperator = () => may("ADMIN") && !isBound();

/** Shows a notice, and returns a function that removes it. One of the kind "waiting" or "failed" stays until replaced. */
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
  return close;
}

const TICK_MS = 1000;
const STATUS_EVERY_MS = 2000;
const SLOWEST_MS = 10_000;
const LATE_MS = 3000;

const polls = []; // The latest outcome of everything that the page polls: {problem, loadedAt, lateMs}.
let statusOnItsWay = null;
let knowsUser = false; // Whether `node` has the role and the prefixes of the present access token.

/** Loads the status. Callers that ask at the same time share one request. */
async function loadStatus() {
  const request = (statusOnItsWay ??= status());
  try {
    const seen = await request;
    if (request === statusOnItsWay) [node, knowsUser] = [seen, true];
  } finally {
    if (request === statusOnItsWay) statusOnItsWay = null;
  }
}

/** Starts to use an access token that the server has accepted. What it said to the previous one no longer applies. */
function signIn(secret) {
  keepToken(secret);
  [statusOnItsWay, knowsUser] = [null, false];
  for (const each of polls) Object.assign(each, { problem: null, loadedAt: 0 });
  drawState();
  dispatchEvent(new Event("lockd:signed"));
}

/** Polls `load` while the page is visible, and passes each result to `show`. Returns a function that reloads at once.
 *
 *  `load` gets a signal that aborts when a newer call replaces it. If `ticks` is true, `show` is also called every
 *  second, to keep durations current. `asksOthers` says that the server may wait for another one, and then names it in
 *  its answer, so that a late answer is not the server's fault.
 */
export function live(load, show, everyMs = 2000, { ticks = true, asksOthers = false } = {}) {
  const state = { problem: null, loadedAt: 0, lateMs: asksOthers ? Infinity : 2 * everyMs + LATE_MS };
  let found,
    latest = null,
    timer = 0,
    tookMs = 0;

  async function poll() {
    clearTimeout(timer);
    latest?.abort();
    const { signal } = (latest = new AbortController());
    const began = performance.now();
    try {
      if (!knowsUser) await loadStatus();
      if (signal.aborted) return;
      const news = await load(signal);
      if (signal.aborted) return;
      [found, state.loadedAt, state.problem] = [news, began, null];
    } catch (error) {
      if (signal.aborted) return;
      if (!(error instanceof Problem)) throw error;
      state.problem = error;
    } finally {
      if (!signal.aborted && !document.hidden) {
        // A node that is slow twice in a row is polled less often.
        const before = tookMs;
        tookMs = state.problem ? 0 : performance.now() - began;
        const pause = Math.max(everyMs, Math.min(10 * before, 10 * tookMs, SLOWEST_MS));
        timer = setTimeout(poll, state.problem && state.problem.status !== 400 ? STATUS_EVERY_MS : pause);
      }
    }
    drawState();
    if (!state.problem) show(found);
  }

  polls.push(state);
  document.addEventListener("visibilitychange", () => (document.hidden ? clearTimeout(timer) : poll()));
  addEventListener("lockd:signed", poll);
  if (ticks) setInterval(() => document.hidden || !state.loadedAt || show(found), TICK_MS);
  poll();
  return poll;
}

const isOld = ({ problem, loadedAt, lateMs }) => problem || (loadedAt > 0 && performance.now() - loadedAt > lateMs);

function drawState() {
  drawWho();
  const { problem = null, loadedAt = 0 } = polls.find((each) => each.problem) ?? polls.find(isOld) ?? {};
  document.body.classList.toggle("old", loadedAt > 0);
  document.body.classList.toggle("refused", problem?.status === 400);
  const checks = node && !isOld(polls[0]) && health(node);
  byId("health").hidden = !checks;
  put(byId("health"), checks || []);
  const trouble = byId("trouble");
  const what = problem || loadedAt ? failed(problem, loadedAt) : node && uneasy(node);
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
  const age = loadedAt ? ` The data shown is ${duration(performance.now() - loadedAt)} old.` : "";
  if (!problem) return [alertText("This server is slow to respond."), age];
  if (problem.status === 401) {
    const what = token() ? "Your access token is not valid." : `${ASKS} requires an access token.`;
    return [alertText(what), `${age} `, signInButton("Sign in…")];
  }
  if (problem.status !== 0) return [alertText(inWords(problem)), problem.status !== 400 && age];
  return [alertText(inWords(problem)), `${age} Retrying automatically. `, elsewhere(node)];
}

function drawWho() {
  const who = [];
  if (node) who.push(whose(node));
  if (node?.identity) who.push(said(node.identity));
  if (token()) who.push(button("Sign out", signOut, "quiet"));
  put(byId("who"), listItems(who));
}

function signOut() {
  keepToken("");
  location.reload();
}

const signInButton = (text) => button(text, () => askForToken(), "main");

/** Opens a dialog with a form, which closes once `act` has succeeded. If that throws a Problem, it is displayed.
 *
 *  `act` gets what submitter() passes. The submission also has `closed`, a signal that aborts when the user closes the
 *  dialog, and `progress`, which says what it is waiting for. Closing does not undo it, so a notice gives its outcome.
 */
export function dialog(title, fields, verb, act, kind = "main") {
  const heading = h("h2", { id: "dialog-title" }, title);
  const [status, wrong] = [h("p", { role: "status" }), h("p", { class: "wrong", role: "alert" })];
  const submit = h("button", { class: kind }, verb);
  const buttons = buttonRow(submit, button("Cancel", () => box.close()));
  const form = h("form", { novalidate: true }, heading, fields, status, wrong, buttons);
  const box = h("dialog", { "aria-labelledby": "dialog-title" }, form);
  const send = submitter(form, act);
  const subject = () => [h("strong", {}, said(heading.textContent)), " — "];
  let closed, dismiss;

  function open() {
    dismiss?.();
    closed = new AbortController();
    document.body.append(box);
    box.showModal();
  }
  box.onclose = () => {
    box.remove();
    closed.abort();
    if (submit.disabled) dismiss = tell([subject(), "This was already sent. Waiting for the outcome…"], "waiting");
  };
  form.onsubmit = async (event) => {
    event.preventDefault();
    submit.disabled = true;
    wrong.textContent = "";
    put(status, "Waiting for the server…");
    wrong.textContent = await send({ closed: closed.signal, progress: (text) => put(status, text) });
    submit.disabled = false;
    put(status);
    dismiss?.();
    if (!wrong.textContent) box.close();
    else if (!box.open) dismiss = tell([subject(), wrong.textContent, " ", button("Back to the form", open)], "failed");
  };
  open();
  return box;
}

/** Returns a button that is not a form's submit button. */
export const button = (text, onclick, kind = "") => h("button", { type: "button", class: kind, onclick }, text);

let fields = 0;

/** Wraps an input with its label and an optional hint. */
export function field(label, input, hint) {
  input.id = `field-${++fields}`;
  if (input.maxLength > 0) input.dataset.most = input.maxLength;
  input.removeAttribute("maxlength"); // The browser would silently cut pasted text, so the form checks the length.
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
  const input = exactInput("token", { type: "password", required: true });
  const fields = [
    h("p", {}, `${problem ? given : ""}Enter a lockd access token. It is stored only in this tab.`),
    field("Access token", input, "An admin can create one with: lockd token create NAME --role read"),
  ];
  dialog("Sign in", fields, "Sign in", async ({ token: text }) => {
    const [odd] = trimmed(text).match(/[^ -~]/u) ?? []; // A browser cannot send these in a header.
    if (odd) {
      const what = /[‘-‟]/.test(odd) ? "a curly quote" : "a character that no token has";
      throw refusal(`“Access token” contains ${what} (${codePoint(odd)}). Copy the token alone, as plain text.`);
    }
    await ask("GET", "status", { secret: trimmed(text) });
    signIn(trimmed(text));
  });
}

live(loadStatus, drawState, STATUS_EVERY_MS);
