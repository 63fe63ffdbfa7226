// A client for the JSON API. The access token, if one is required, is kept until the tab is closed.

import { clock, syncClock } from "./times.js";

// A proxy may serve several consoles from one origin, each under its own prefix. They must not share a token.
const TOKEN = `lockd.token ${new URL("..", location.href).pathname}`;

export const token = () => sessionStorage.getItem(TOKEN) ?? "";

export function keepToken(text) {
  if (text) sessionStorage.setItem(TOKEN, text);
  else sessionStorage.removeItem(TOKEN);
}

/** The error of a failed call. Its status is 0 if there was no response. The title of a `reason` is only generic. */
export class Problem extends Error {
  constructor(status, reason, title, detail) {
    super(detail && !reason ? `${title}: ${detail}` : detail || title);
    this.status = status;
    this.reason = reason;
    this.detail = detail || title;
    this.mayBeDone = false; // Whether the call was a change that may have taken effect.
  }
}

/** Returns the error for input that a form refuses by itself. */
export const refusal = (text) => new Problem(400, "", text, "");

const TIMEOUT_MS = 15_000;
const UNDECIDED = ["", "WAITS_ELSEWHERE", "OUTAGE"]; // A job database can become unreachable during its commit.

/** Makes an API call and returns the response, or throws a Problem. `signal` lets the caller abort it. */
export async function ask(verb, path, { query = {}, body, timeoutMs = TIMEOUT_MS, signal, secret = token() } = {}) {
  const fields = new URLSearchParams(Object.entries(query).filter(([, value]) => value !== "" && value !== undefined));
  const headers = secret ? { Authorization: `Bearer ${secret}` } : {};
  if (body) headers["Content-Type"] = "application/json";
  const url = `../v1/${path}${fields.size ? `?${fields}` : ""}`;
  let answer, found;
  try {
    signal = AbortSignal.any([AbortSignal.timeout(timeoutMs), ...(signal ? [signal] : [])]);
    answer = await fetch(url, { method: verb, headers, body: body && JSON.stringify(body), signal, cache: "no-store" });
    found = await answer.json();
  } catch {
    found = null;
  }
  if (!found || !answer.ok) {
    const status = answer && !answer.ok ? answer.status : 0;
    const { reason = "", title = `The request failed with HTTP status ${status}`, detail = "" } = found ?? {};
    const problem = new Problem(status, reason, status ? title : "This server is not responding", detail);
    const isRefused = status === 503 ? !UNDECIDED.includes(reason) : status > 0 && status < 500;
    problem.mayBeDone = verb !== "GET" && !isRefused;
    throw problem;
  }
  syncClock(found.clockMs);
  return found;
}

/** Resolves to the result of a call, or to null if it fails with one of these HTTP statuses. */
export const unlessRefused = (statuses, call) =>
  call.catch((problem) => (statuses.includes(problem.status) ? null : Promise.reject(problem)));

const REQUEST_LIFETIME_MS = 240_000;

/** Returns a new request ID, with which a change takes effect only once. Its hex digits are valid base64 too. */
export function requestId() {
  const id = [...crypto.getRandomValues(new Uint8Array(16))].map((byte) => byte.toString(16).padStart(2, "0")).join("");
  return { id, notAfterMs: clock() + REQUEST_LIFETIME_MS };
}

const HISTORY_TIMEOUT_MS = 60_000;

/** Makes one of the calls that scan the history, which can take a busy node several seconds. */
export const scan = (path, query, signal) => ask("GET", path, { query, signal, timeoutMs: HISTORY_TIMEOUT_MS });

/** Returns a page of a lock's holds and unsuccessful waits, newest first, or null if the user cannot see them. */
export const loadHistory = (name, after, limit) =>
  unlessRefused([400, 403, 404], ask("GET", "history", { query: { name, after, limit, condensed: true } }));

const PAGE_MAX = 1000;

/** Reads a lock from this node's local state, which adds nothing to the Raft log. `limit` may be Infinity. */
export async function get(name, limit = 100) {
  // Browsers resolve "." and ".." in a URL path even when they are escaped, so look these names up with List.
  const isDots = name === "." || name === "..";
  const isWhole = isDots || limit > PAGE_MAX;
  const path = isDots ? "locks" : `locks/${encodeURIComponent(name)}`;
  const query = { limit: isWhole ? PAGE_MAX : limit, consistency: "STALE" };
  if (isDots) Object.assign(query, { prefix: name, withWaiters: true });
  const pages = [await ask("GET", path, { query })];
  const hasMore = ({ next, holders, waiters }) => next && [...holders, ...waiters].every((row) => row.name <= name);
  while (isWhole && hasMore(pages.at(-1))) {
    pages.push(await ask("GET", path, { query: { ...query, after: pages.at(-1).next } }));
  }
  const rows = (list) => pages.flatMap((page) => page[list]).filter((row) => row.name === name);
  const [holders, waiters] = [rows("holders"), rows("waiters")];
  const counts = { holdersCount: holders.length, waitersCount: waiters.length };
  return { delayedUntilMs: "0", ...pages.at(-1), holders, waiters, ...(isWhole && counts) };
}
