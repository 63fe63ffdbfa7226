// A client for lockd, a Raft-replicated lock service. It renews locks in the background.

import { randomBytes } from 'node:crypto'
import { Calls } from './calls.js'
import { deadline, now } from './clock.js'
import { LockdError, LockLost, LockTimeout, OutcomeUnknown } from './errors.js'

export * from './errors.js'

const NOT_AFTER = 240_000 // milliseconds for which a new request id is accepted
const TRIES = 3 // of a request that was lost or withdrawn on its way
const UNDO_WITHIN = 300 // seconds
const LONGEST_NAP = 1 // second: a timer does not count what the machine sleeps

export class LockdClient {
  #calls
  #locks = new Set()

  /** Creates a client. lockd.d.ts describes the options. */
  constructor({ endpoints = ['127.0.0.1:2080'], token, tls, timeout = 10 } = {}) {
    this.#calls = new Calls({ endpoints, token, tls, timeout })
  }

  /**
   * Acquires a lock, which is renewed until it is released or lost. Rejects with LockTimeout if it is not granted
   * within `wait` seconds. `signal` cancels the wait.
   */
  async lock(name, { ttl = 30, wait = Infinity, shared = false, owner = '', reason = '', signal } = {}) {
    if (!(ttl > 0)) throw new RangeError(`ttl is ${ttl}; it is a number of seconds, more than 0`)
    const end = now() + wait
    for (let tries = 1; ; tries++) {
      signal?.throwIfAborted()
      const left = Math.max(0, end - now())
      const message = {
        name,
        owner,
        reason,
        mode: shared ? 'SHARED' : 'EXCLUSIVE',
        ttl_ms: Math.round(1000 * ttl),
        wait_ms: left === Infinity ? -1 : Math.round(1000 * left),
        request: await this.#request(),
      }
      const granted = await this.#acquire(message, left, signal)
      if (granted) {
        const lock = new Lock(this.#calls, name, ttl, granted, () => this.#locks.delete(lock))
        this.#locks.add(lock)
        return lock
      }
      if (tries >= TRIES && now() >= end) throw new LockdError(`${name} was lost on its way, ${tries} times`)
    }
  }

  /** Runs `work(lock)` while the lock is held. Rejects with LockLost if it was lost meanwhile. */
  async withLock(name, options, work) {
    const lock = await this.lock(name, options)
    let result
    try {
      result = await work(lock)
    } catch (error) {
      await lock.release().catch(() => {}) // what went wrong in the work is told
      throw error
    }
    await lock.release()
    return result
  }

  /** Stops all renewals. Locks that were not released expire with their leases. */
  close() {
    for (const lock of this.#locks) lock.abandon()
    this.#calls.close()
  }

  async #request() {
    return { id: randomBytes(16), not_after_ms: (await this.#calls.clock()) + NOT_AFTER }
  }

  /**
   * Resolves to the fencing token and the deadline, or to undefined if the request was withdrawn or has expired.
   */
  async #acquire(message, wait, signal) {
    let found
    try {
      found = await this.#calls.call('Lock', message, { wait, signal })
    } catch (error) {
      if (error instanceof OutcomeUnknown) this.#undo(message.request)
      signal?.throwIfAborted()
      if (error.reason === 'WITHDRAWN') return undefined
      throw error
    }
    const { answer, sent } = found
    if (answer.outcome === 'LOST') return undefined
    if (!answer.acquired) {
      const who = answer.holders.map((holder) => holder.owner || 'somebody').join(', ')
      throw new LockTimeout(`${message.name} is held by ${who || 'others'}`, answer.holders)
    }
    const until = deadline(sent, answer.lease_remaining_ms, answer.waited_ms)
    if (now() < until && !signal?.aborted) return { token: answer.token, sent, until }
    this.#undo(message.request)
    signal?.throwIfAborted()
    return undefined
  }

  /** Cancels the request in the background. If that fails, any lock that it acquired expires with its lease. */
  #undo(request) {
    this.#calls.call('Cancel', { request }, { timeout: UNDO_WITHIN }).catch(() => {}) // then its lease ends it
  }
}

/** A granted lock. Rely on it only while `held` is true. */
export class Lock {
  #calls
  #ttl
  #until
  #renewAt
  #timer
  #forget
  #lost = new AbortController()
  #isOver = false

  constructor(calls, name, ttl, { token, sent, until }, forget) {
    this.#calls = calls
    this.#ttl = ttl
    this.#until = until
    this.#renewAt = sent + ttl / 3
    this.#forget = forget
    this.name = name
    /** The fencing token, which is greater than that of every earlier grant. */
    this.token = token
    this.#sleep()
  }

  /** An AbortSignal that fires when the lock is lost, before anyone else can acquire it. */
  get lost() {
    this.#look()
    return this.#lost.signal
  }

  get held() {
    this.#look()
    return !this.#isOver
  }

  /** Throws LockLost unless the lock is held. */
  check() {
    if (!this.held) throw new LockLost(`${this.name} is not held any more`)
  }

  /** Releases the lock. Rejects with LockLost if it had already been lost. */
  async release() {
    this.check()
    this.abandon()
    const request = { id: randomBytes(16), not_after_ms: (await this.#calls.clock()) + NOT_AFTER }
    const { answer } = await this.#calls.call('Unlock', { token: this.token, name: this.name, request })
    if (!answer.released) throw new LockLost(`${this.name} was lost before it was released`)
  }

  [Symbol.asyncDispose ?? Symbol.for('Symbol.asyncDispose')]() {
    return this.held ? this.release() : Promise.resolve()
  }

  /** Stops renewing the lock, so that it expires with its lease. */
  abandon() {
    this.#isOver = true
    clearTimeout(this.#timer)
    this.#forget()
  }

  /** Checks the deadline before it accepts a response, so that a late renewal cannot revive a lost lock. */
  #look() {
    if (!this.#isOver && now() >= this.#until) this.#lose()
  }

  #lose() {
    this.abandon()
    this.#lost.abort(new LockLost(`${this.name} is lost: somebody else may have it`))
  }

  #sleep() {
    const seconds = Math.min(this.#until - now(), Math.max(0, this.#renewAt - now()), LONGEST_NAP)
    this.#timer = setTimeout(() => this.#tend(), Math.max(0, 1000 * seconds))
  }

  #tend() {
    this.#look()
    if (this.#isOver) return
    if (now() >= this.#renewAt) {
      this.#renewAt = Infinity // until this renewal has ended
      this.#renew()
    }
    this.#sleep()
  }

  async #renew() {
    const timeout = Math.max(0, this.#until - now())
    try {
      const message = { token: this.token, ttl_ms: Math.round(1000 * this.#ttl) }
      const { answer, sent } = await this.#calls.call('Renew', message, { timeout })
      this.#look()
      if (this.#isOver) return
      if (answer.outcome !== 'RENEWED') return this.#lose()
      this.#until = Math.max(this.#until, deadline(sent, answer.lease_remaining_ms))
      this.#renewAt = sent + this.#ttl / 3
    } catch {
      this.#renewAt = now() + this.#ttl / 10 // the deadline tells if none succeeds
    }
  }
}
