// A client for lockd, a Raft-replicated lock service. It renews locks in the background.

import { readFileSync } from 'node:fs'
import { hostname, userInfo } from 'node:os'
import { Calls } from './calls.js'
import { deadline, now } from './clock.js'
import { LockdError, LockTimeout, OutcomeUnknown, Unavailable } from './errors.js'
import { extend, Lock } from './lock.js'
import { Wait } from './wait.js'

export * from './errors.js'
export { Lock }

const TRIES = 3 // A request that does not wait gets this many tries if it is withdrawn or granted too late to use.
const UNDO_WITHIN = 300 // seconds
const UNDO_LINGER = 1 // A cancellation may delay `close` for this many seconds.
const MAX_SLOTS = 4096
const MAX_TEXT = 8192 // Nodes usually have lower limits for each field.

export class LockdClient {
  #calls
  #locks = new Set()
  #pending = new Set() // the ids of the lock requests that have no response yet
  #owner = `${userName()}@${hostname()}:${process.pid}`
  #isClosed = false
  #closing

  /** Creates a client. lockd.d.ts describes the options. */
  constructor({ endpoints = ['127.0.0.1:2080'], token, caFile, tls, timeout = 10 } = {}) {
    if (!endpoints.length) throw new RangeError('endpoints must list at least one node')
    if (caFile) {
      tls = { ...tls, ca: readFileSync(caFile) }
      if (!tls.ca.includes('BEGIN CERTIFICATE')) throw new RangeError(`caFile: ${caFile} contains no PEM certificate`)
    }
    this.#calls = new Calls({ endpoints, token, tls, timeout })
  }

  /**
   * Acquires a lock, which is renewed until it is released or lost. Rejects with LockTimeout if it is not granted
   * within `wait` seconds. `signal` cancels the wait.
   */
  async lock(name, { ttl = 30, wait = Infinity, signal, ...options } = {}) {
    const fields = lockFields(name, ttl, { ...options, owner: options.owner || this.#owner })
    const waiting = new Wait(wait)
    for (let tries = 1; ; tries++) {
      signal?.throwIfAborted()
      const granted = await this.#acquire(fields, ttl, waiting, signal).catch(async (error) => {
        await this.#closing // The caller of `close` continues first, because it may want to exit.
        signal?.throwIfAborted()
        if (!waiting.needsNewRequest(error)) throw error
      })
      if (granted) {
        const lock = new Lock(this.#calls, fields.name, ttl, granted, () => this.#locks.delete(lock))
        this.#locks.add(lock)
        if (this.#isClosed) lock.abandon()
        return lock
      }
      if (tries >= TRIES && waiting.left() === 0) {
        throw new LockdError(`${name}: ${tries} requests were withdrawn, or expired before the response arrived`)
      }
    }
  }

  /** Runs `work(lock)` while the lock is held. Rejects with LockLost if it was lost meanwhile. */
  async withLock(name, options, work) {
    const lock = await this.lock(name, options)
    let result
    try {
      result = await work(lock)
    } catch (error) {
      await lock.release().catch(() => {}) // The error from the work matters more.
      const lost = lock.lost.reason
      throw lost && error?.cause === lost ? lost : error // Node's APIs wrap a signal's reason in an AbortError.
    }
    await lock.release()
    return result
  }

  /**
   * Ends all calls and renewals, and resolves once the releases that are under way have ended or the timeout has
   * passed. Locks that are still held are reported as lost at once, and expire with their leases.
   */
  close() {
    this.#isClosed = true
    for (const lock of this.#locks) lock.abandon()
    for (const request of this.#pending) this.#undo(request) // A release may pass its lock to one of them.
    this.#closing = this.#calls.close()
    return this.#closing
  }

  /** Resolves to the grant and its deadline, or to undefined if it has already expired. */
  async #acquire(fields, ttl, wait, signal) {
    if (this.#isClosed) throw new Unavailable('the client is closed')
    const request = await this.#calls.request({ wait, signal })
    const left = wait.left()
    const message = { ...fields, request, wait_ms: left === Infinity ? -1 : Math.round(1000 * left) }
    const { answer, sent, cluster } = await this.#sendLock(message, { wait, signal }).catch((error) => {
      if (error instanceof OutcomeUnknown) this.#undo(request)
      throw error
    })
    if (answer.outcome === 'LOST') return undefined
    if (answer.outcome === 'TOO_FEW_SLOTS') {
      throw new LockdError(`${fields.name} has fewer slots than the request takes, or has no size`, answer.outcome)
    }
    if (!answer.acquired) {
      const who = answer.holders.map((holder) => holder.owner || 'somebody').join(', ')
      throw new LockTimeout(`${fields.name} is held by ${who || 'others'}`, answer.holders)
    }
    let lease = { sent, until: deadline(sent, answer.lease_remaining_ms, answer.waited_ms) }
    if (lease.until - now() < ttl / 3) {
      // After a long wait, the allowance for clock drift uses up most of the lease.
      lease = await extend(this.#calls, answer.token, ttl, { wait, signal, cluster }).catch((error) => {
        this.#undo(request)
        throw error
      })
    }
    if (now() >= lease.until || signal?.aborted || this.#isClosed) return this.#undo(request)
    return { token: answer.token, cluster, slots: (answer.granted ?? []).flatMap((want) => want.held_slots), ...lease }
  }

  /** Sends a lock request. If the client begins to close meanwhile, `close` cancels it and its response is void. */
  async #sendLock(message, options) {
    if (this.#isClosed) throw new Unavailable('the client is closed')
    this.#pending.add(message.request)
    return this.#calls.call('lock', message, options).finally(() => {
      this.#pending.delete(message.request)
      if (this.#isClosed) throw new OutcomeUnknown('the client is closed')
    })
  }

  /** Cancels the request in the background. If that fails, any lock that it acquired expires with its lease. */
  #undo(request) {
    const cancel = () => this.#calls.call('cancel', { request }, { timeout: UNDO_WITHIN, isBackground: true })
    this.#calls.releasing(cancel, UNDO_LINGER).catch(() => {})
  }
}

function userName() {
  try {
    return userInfo().username
  } catch {
    return process.getuid?.() ?? 'unknown' // A container's user may have no name.
  }
}

/** Checks the options and turns them into fields of a request. An oversized request would end the shared stream. */
function lockFields(name, ttl, { shared = false, owner, reason = '', slots = 0, take = 0 }) {
  if (!(ttl >= 0.001 && ttl < Infinity)) throw new RangeError(`ttl is ${ttl}; it must be a positive number of seconds`)
  if (Buffer.byteLength(`${name}${owner}${reason}`) > MAX_TEXT) {
    throw new RangeError(`the name, owner and reason must not exceed ${MAX_TEXT} bytes in total`)
  }
  if (![slots, take].every((count) => Number.isInteger(count) && count >= 0 && count <= MAX_SLOTS)) {
    throw new RangeError(`slots and take must be integers from 0 to ${MAX_SLOTS}`)
  }
  if (shared && (slots || take)) throw new RangeError('shared cannot be combined with slots or take')
  const mode = slots || take ? 'SLOTS' : shared ? 'SHARED' : 'EXCLUSIVE'
  const texts = { name: wellFormed(name), owner: wellFormed(owner), reason: wellFormed(reason) }
  return { ...texts, mode, slots, take, in_use: true, ttl_ms: Math.round(1000 * ttl) }
}

/**
 * Replaces unpaired surrogates with U+FFFD, as Node's own UTF-8 encoder does. In a short string, protobuf.js would
 * encode them as invalid UTF-8, and the node would end the stream that all calls share.
 */
const wellFormed = (text) => (typeof text === 'string' ? text.toWellFormed() : text)
