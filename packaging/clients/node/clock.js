// The clock on which leases are counted down, in seconds.

const RATE_BOUND = 0.01 // by how much the rates of two clocks may differ
const MARGIN = 0.05

let value = 0
let steady = process.hrtime.bigint()
let wall = Date.now()

/**
 * Advances by whichever clock has advanced further. The monotonic clock may stop while the machine sleeps, and the wall
 * clock may be set back. A wall clock that is set forward ends leases early, never late.
 */
export function now() {
  const [steadyNow, wallNow] = [process.hrtime.bigint(), Date.now()]
  value += Math.max(Number(steadyNow - steady) / 1e9, (wallNow - wall) / 1000, 0)
  ;[steady, wall] = [steadyNow, wallNow]
  return value
}

/**
 * Returns the earliest time at which a lease can expire. `left` and `waited` come from the response, in milliseconds.
 */
export function deadline(sent, left, waited = 0) {
  const span = (left + waited) / 1000
  return sent + span - (2 * RATE_BOUND * span + MARGIN)
}
