// Decides how long the calls of one wait for a lock are retried.

import { now } from './clock.js'

/** A caller's wait for a lock, which can take several requests. Times are in seconds. */
export class Wait {
  #end
  #wasQueued = false

  constructor(seconds) {
    this.#end = now() + seconds
  }

  /** Returns the time until the wait ends, or until `grace` after that. */
  left(grace = 0) {
    return Math.max(0, this.#end + grace - now())
  }

  /** Records that a node has queued one of the requests. */
  onQueued() {
    this.#wasQueued = true
  }

  /**
   * Returns how much longer a failed call may be retried for the sake of the wait. A client that has never reached a
   * node may have wrong addresses, and a caller that set no limit may not expect to hang if the cluster is already
   * down.
   */
  retryTime(hasConnected) {
    return this.#wasQueued || (this.#end < Infinity && hasConnected) ? this.left() : 0
  }

  /** Returns whether a request was withdrawn, or its id has expired during a long outage. */
  needsNewRequest({ reason }) {
    return reason === 'WITHDRAWN' || (reason === 'TOO_OLD' && this.left() > 0)
  }
}
