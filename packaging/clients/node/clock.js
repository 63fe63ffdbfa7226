// The clock on which leases are counted down, in seconds.

const RATE_BOUND = 0.01 // The rates of two clocks may differ by this fraction.
const MARGIN = 0.05
const WALL_TICK = 0.02 // The wall clock may lag by this much without having been set back.

const monotonic = () => Number(process.hrtime.bigint()) / 1e9

let offset = Date.now() / 1000 - monotonic() // how far the wall clock is ahead of the monotonic clock
let slept = 0 // the sum of all increases of offset

/**
 * Returns the monotonic clock plus the time that the machine has slept, which shows as a jump of the wall clock. A wall
 * clock that is set forward ends leases early, and one that is set back has no effect.
 */
export function now() {
  // The wall clock is read between two monotonic readings, so that a pause of this process is not taken for a jump.
  const [before, wall, after] = [monotonic(), Date.now() / 1000, monotonic()]
  if (wall - after > offset) {
    slept += wall - after - offset
    offset = wall - after
  } else if (wall - before < offset - WALL_TICK) {
    offset = wall - after
  }
  return after + slept
}

/**
 * Returns the earliest time at which a lease can expire. `left` and `waited` come from the response, in milliseconds.
 */
export function deadline(sent, left, waited = 0) {
  const span = (left + waited) / 1000
  return sent + span - (2 * RATE_BOUND * span + MARGIN)
}

export const clamp = (value, least, most) => Math.max(least, Math.min(value, most))

/** Returns a random factor from 0.5 to 1. */
export const jitter = () => 0.5 + Math.random() / 2
