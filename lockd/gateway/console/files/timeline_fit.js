// Finds the part of a timeline that has records, so that a few minutes of work do not vanish in an empty day.

import { scan } from "./api.js";
import { rangeOf } from "./coverage.js";
import { extent, extentOfRefusals } from "./spans.js";

const BUCKETS = 500;
const MARGIN = 0.05;
const MARGIN_MIN_MS = 1000;

const extentsOfRow = ({ spans, merged, refusals }) => [
  ...spans.map(extent),
  ...merged.map((each) => ({ from: Number(each.beganUnixMs), until: Number(each.endedUnixMs) })),
  ...refusals.map(extentOfRefusals),
];

/** Returns the intervals in which any lock under a prefix was used. Unlike rows, these cover all pages. */
async function busyIntervals({ fromUnixMs, untilUnixMs }, prefix, signal) {
  const { buckets } = await scan("activity", { fromUnixMs, untilUnixMs, prefix, buckets: BUCKETS }, signal);
  return buckets.flatMap((bucket, index) => {
    const isBusy = [bucket.grants, bucket.waits, bucket.held, bucket.waiting].some(Number);
    const until = Number(buckets[index + 1]?.fromUnixMs ?? untilUnixMs);
    return isBusy ? { from: Number(bucket.fromUnixMs), until } : [];
  });
}

/** Returns the period around a timeline's records, or null if it has none or they already span half of it. */
export async function fittedPeriod({ coverage, rows, totalRows }, prefix, signal) {
  const [start, end] = rangeOf(coverage);
  function periodAround(extents) {
    const first = extents.reduce((time, each) => Math.min(time, each.from), end);
    const last = extents.reduce((time, each) => Math.max(time, each.until), start);
    const margin = Math.round(Math.max(MARGIN * (last - first), MARGIN_MIN_MS));
    const from = Math.max(start, first - margin);
    const until = Math.min(end, last + margin);
    return extents.length && until - from < (end - start) / 2 ? { from, until } : null;
  }
  const extents = rows.flatMap(extentsOfRow);
  const period = periodAround(extents);
  const hasOtherPages = totalRows > rows.filter((row) => !row.isContext).length;
  if (!period || !hasOtherPages) return period;
  return periodAround(extents.concat(await busyIntervals(coverage, prefix, signal)));
}
