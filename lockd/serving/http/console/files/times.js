// Tracks the cluster clock, and formats times and numbers for display.

let latest = 0;

export function syncClock(clockMs) {
  latest = Number(clockMs) || latest;
}

/** Returns the cluster clock of the latest response, in milliseconds.
 *
 *  That clock stands still without a leader. So it is never advanced here, and its times cannot be turned into dates.
 */
export const clock = () => latest;

const UNITS = [
  ["d", 86_400],
  ["h", 3_600],
  ["min", 60],
  ["s", 1],
];

/** Formats a duration in its two largest units, such as "2 min 5 s". A line can break only between the two. */
export function duration(ms) {
  const seconds = Math.max(0, Math.round(ms / 1000));
  const first = UNITS.findIndex(([, size]) => seconds >= size);
  if (first === -1) return "0\u00a0s";
  const [unit, size] = UNITS[first];
  const parts = [`${Math.floor(seconds / size)}\u00a0${unit}`];
  if (first + 1 < UNITS.length) {
    const [smaller, its] = UNITS[first + 1];
    const rest = Math.floor((seconds % size) / its);
    if (rest) parts.push(`${rest}\u00a0${smaller}`);
  }
  return parts.join(" ");
}

const MOMENT = new Intl.DateTimeFormat(undefined, { dateStyle: "medium", timeStyle: "medium", hourCycle: "h23" });

export const wallMoment = (unixMs) => MOMENT.format(new Date(Number(unixMs)));

/** Formats a duration like duration(), but keeps the fractions of a short one. */
export function preciseDuration(ms) {
  if (ms < 1000) return `${Math.round(ms)}\u00a0ms`;
  return ms < 9950 ? `${(ms / 1000).toFixed(1)}\u00a0s` : duration(ms);
}

const DAY = new Intl.DateTimeFormat(undefined, { month: "short", day: "numeric" });
const DATE = new Intl.DateTimeFormat(undefined, { year: "numeric", month: "short", day: "numeric" });
const MINUTE = new Intl.DateTimeFormat(undefined, { hour: "2-digit", minute: "2-digit", hourCycle: "h23" });
const SECOND = new Intl.DateTimeFormat(undefined, { timeStyle: "medium", hourCycle: "h23" });

export const day = (unixMs) => DAY.format(Number(unixMs));

/** Formats a day, with its year unless that is the present one. */
function date(unixMs) {
  const moment = new Date(Number(unixMs));
  return (moment.getFullYear() === new Date().getFullYear() ? DAY : DATE).format(moment);
}

/** Formats the time of day on a 24-hour clock. */
export const timeOfDay = (unixMs, withSeconds = false) => (withSeconds ? SECOND : MINUTE).format(Number(unixMs));

/** Formats a Unix time briefly, such as "Dec 26, 03:00". */
export const briefMoment = (unixMs, withSeconds) => `${date(unixMs)}, ${timeOfDay(unixMs, withSeconds)}`;

const ZONE = new Intl.DateTimeFormat(undefined, { timeZoneName: "short" });

/** Formats a Unix time briefly, with the browser's time zone, such as "Dec 26, 03:00 GMT+9". */
export function zonedMoment(unixMs) {
  const zone = ZONE.formatToParts(Number(unixMs)).find((part) => part.type === "timeZoneName");
  return `${briefMoment(unixMs)}\u00a0${zone.value}`;
}

/** Formats a period, and names the day only once if it begins and ends on the same one. */
export function fromUntil(from, until, withSeconds = until - from < 600_000) {
  const end = date(from) === date(until) ? timeOfDay(until, withSeconds) : briefMoment(until, withSeconds);
  return `${briefMoment(from, withSeconds)} to ${end}`;
}

/** Formats a number with thousands separators. */
export const count = (number) => Number(number).toLocaleString();

/** Formats a number with the singular or plural noun, such as "1 entry" or "2 entries". */
export const plural = (number, one, many) => `${count(number)} ${Number(number) === 1 ? one : many}`;

/** Formats a number of bytes with a binary unit, such as "1.5 GiB". */
export function bytes(size) {
  const units = ["bytes", "KiB", "MiB", "GiB", "TiB"];
  let value = Number(size);
  for (; value >= 1024 && units.length > 1; value /= 1024) units.shift();
  return `${value.toFixed(value >= 10 || units[0] === "bytes" ? 0 : 1)}\u00a0${units[0]}`;
}
