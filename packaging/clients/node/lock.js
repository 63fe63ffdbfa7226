// Renews a granted lock, and detects its loss.

import { clamp, deadline, jitter, now } from './clock.js'
import { MISMATCH } from './cluster.js'
import { LockdError, LockLost } from './errors.js'

const MAX_SLEEP = 1 // Timers may stop while the machine sleeps, so the deadline is checked this often, in seconds.

/** Sends a renewal. Resolves to when it was sent, and the new deadline, which is 0 if the hold has ended. */
export async function extend(calls, token, ttl, options) {
  const { answer, sent } = await calls.call('renew', { token, ttl_ms: Math.round(1000 * ttl) }, options)
  return { sent, until: answer.outcome === 'RENEWED' ? deadline(sent, answer.lease_remaining_ms) : 0 }
}

/** A granted lock. Rely on it only while `held` is true. */
export class Lock {
  #calls
  #cluster // the ID of the cluster that granted the lock
  #ttl
  #until
  #renewAt
  #timer
  #forget
  #lost = new AbortController()
  #isOver = false
  #released

  constructor(calls, name, ttl, { token, cluster, slots, sent, until }, forget) {
    this.#calls = calls
    this.#cluster = cluster
    this.#ttl = ttl
    this.#until = until
    this.#renewAt = sent + ttl / 3
    this.#forget = forget
    this.name = name
    /** The fencing token, which is greater than that of every earlier grant. */
    this.token = token
    /** The numbers of the semaphore's slots that are held, counting from 0. */
    this.slots = slots
    calls.use()
    this.#sleep()
  }

  /** An AbortSignal that fires before an expired lock can pass to anyone else, or at the next renewal after a break. */
  get lost() {
    this.#checkDeadline()
    return this.#lost.signal
  }

  get held() {
    this.#checkDeadline()
    return !this.#isOver
  }

  /** Throws LockLost unless the lock is held. */
  check() {
    if (!this.held) throw new LockLost(`${this.name} is not held any more`)
  }

  /** Releases the lock. Rejects with LockLost if it had already been lost. Further calls have the same result. */
  release() {
    return (this.#released ??= this.#unlock())
  }

  /**
   * Ends an `await using` block, unless the block has called `release` itself. A lock that the program abandoned
   * lasts for its lease.
   */
  [Symbol.asyncDispose]() {
    const isAbandonedWithinLease = this.#isOver && now() < this.#until
    return this.#released || isAbandonedWithinLease ? Promise.resolve() : this.release()
  }

  /** Stops renewing the lock and reports it as lost. It expires with its lease. */
  abandon() {
    if (this.#isOver) return
    this.#end()
    this.#lost.abort(new LockLost(`${this.name} is lost: somebody else may have it`))
  }

  async #unlock() {
    this.check()
    this.#end()
    const { answer } = await this.#calls.releasing(() => this.#sendUnlock())
    if (!answer.released) throw new LockLost(`${this.name} was lost before it was released`)
  }

  /** Sends the release. Its errors name the release, so that nobody repeats the work. */
  async #sendUnlock() {
    try {
      const message = { token: this.token, name: this.name, request: await this.#calls.request() }
      return await this.#calls.call('unlock', message, { cluster: this.#cluster })
    } catch (error) {
      if (!(error instanceof LockdError)) throw error
      if (error.reason === MISMATCH) throw new LockLost(`${this.name} is lost: ${error.message}`)
      const what = `could not release ${this.name}, which may stay held until its lease ends`
      throw new error.constructor(`${what}; work done under it is unaffected: ${error.message}`, error.reason)
    }
  }

  #end() {
    this.#isOver = true
    clearTimeout(this.#timer)
    this.#calls.unuse()
    this.#forget()
  }

  #checkDeadline() {
    if (now() >= this.#until) this.abandon()
  }

  #sleep() {
    clearTimeout(this.#timer)
    const seconds = clamp(Math.min(this.#until, this.#renewAt) - now(), 0, MAX_SLEEP)
    this.#timer = setTimeout(() => this.#tend(), 1000 * seconds)
  }

  #tend() {
    if (!this.held) return
    if (now() >= this.#renewAt) {
      this.#renewAt = Infinity // until this renewal has ended
      this.#renew()
    }
    this.#sleep()
  }

  /** Checks the deadline before it accepts a response, so that a late renewal cannot revive a lost lock. */
  async #renew() {
    try {
      const options = { timeout: this.#until - now(), cluster: this.#cluster }
      const { sent, until } = await extend(this.#calls, this.token, this.#ttl, options)
      if (!until) this.#until = 0
      if (this.held) this.#until = Math.max(this.#until, until)
      this.#renewAt = sent + this.#ttl / 3
    } catch {
      this.#renewAt = now() + (jitter() * this.#ttl) / 10 // If no renewal succeeds, the deadline reports the loss.
    }
    if (this.held) this.#sleep()
  }
}
