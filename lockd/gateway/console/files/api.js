// The node's API in JSON. The token, where one is needed, lives as long as this tab.

import { SILENT } from "./home.js";
import { heard } from "./times.js";

// A proxy may serve several consoles from one origin, each under its own prefix. They must not share a token.
const TOKEN = `lockd.token ${new URL("..", location.href).pathname}`;

export const token = () => sessionStorage.getItem(TOKEN) ?? "";

export function keepToken(text) {
  if (text) sessionStorage.setItem(TOKEN, text);
  else sessionStorage.removeItem(TOKEN);
}

const bearer = () => (token() ? { Authorization: `Bearer ${token()}` } : {});

/** Why a call failed. status 0: nobody answered. */
export class Problem extends Error {
  constructor(status, reason, title, detail) {
    super(detail && detail !== title ? `${title}: ${detail}` : title);
    this.status = status;
    this.reason = reason;
  }
}

const SILENCE_MS = 15_000;

/** The answer to a call. given: a signal by which the caller gives it up. Throws Problem. */
export async function ask(verb, path, { query = {}, body, silenceMs = SILENCE_MS, given } = {}) {
  const fields = new URLSearchParams(Object.entries(query).filter(([, value]) => value !== "" && value !== undefined));
  const headers = bearer();
  if (body) headers["Content-Type"] = "application/json";
  const url = `../v1/${path}${fields.size ? `?${fields}` : ""}`;
  let answer, found;
  try {
    const signal = AbortSignal.any([AbortSignal.timeout(silenceMs), ...(given ? [given] : [])]);
    answer = await fetch(url, { method: verb, headers, body: body && JSON.stringify(body), signal, cache: "no-store" });
    found = await answer.json();
  } catch {
    throw new Problem(0, "", SILENT, "");
  }
  if (!answer.ok) throw new Problem(answer.status, found.reason ?? "", found.title ?? "It failed", found.detail ?? "");
  heard(found.clockMs);
  return found;
}

const CLOCK_EVERY_MS = 30_000;
let clockAsked = -Infinity;

/** From the node itself, which costs the cluster nothing. Its clock may be old, so that now and then the leader is
 *  asked the same, for the clock alone.
 */
async function read(path, query) {
  if (performance.now() - clockAsked > CLOCK_EVERY_MS) {
    clockAsked = performance.now();
    ask("GET", path, { query: { ...query, limit: 1 } }).catch(() => {});
  }
  return ask("GET", path, { query: { ...query, consistency: "STALE" } });
}

/** What the node counts, in Prometheus' text. Empty where it does not say. */
export async function metrics() {
  try {
    const answer = await fetch("../metrics", { headers: bearer(), signal: AbortSignal.timeout(SILENCE_MS) });
    return answer.ok ? await answer.text() : "";
  } catch {
    return "";
  }
}

export const list = (query) => read("locks", query);

/** Locks that somebody waits for, the longest wait first. */
export const awaited = (query) => ask("GET", "awaited", { query });

export async function get(name, limit = 100) {
  if (name !== "." && name !== "..") return read(`locks/${encodeURIComponent(name)}`, { limit });
  // In a path these two mean another one, however they are written.
  const found = await list({ prefix: name, limit, withWaiters: true });
  const [holders, waiters] = [found.holders, found.waiters].map((rows) => rows.filter((row) => row.name === name));
  return {
    ...found,
    holders,
    waiters,
    holdersCount: holders.length,
    waitersCount: waiters.length,
    delayedUntilMs: "0",
  };
}

export const lockPage = (name) => `lock?${new URLSearchParams({ name })}`;
