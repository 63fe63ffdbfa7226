// A client for lockd, a Raft-replicated lock service. It renews locks in the background.

import { readFileSync } from 'node:fs'
import { Calls } from './calls.js'
import { deadline, now } from './clock.js'
import { LockdError, LockTimeout, OutcomeUnknown } from './errors.js'
import { extend, Lock } from './lock.js'

export * from './errors.js'
export { Lock }

const TRIES = 3 // A request that does not wait gets this many tries if it is withdrawn or granted too late to use.
const UNDO_WITHIN = 300 // seconds
const MAX_SLOTS = 4096
const MAX_TEXT = 8192 // Nodes usually have lower limits for each field.

export class LockdClient {
  #calls
  #locks = new Set()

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
    const fields = lockFields(name, ttl, options)
    const end = now() + wait
    for (let tries = 1; ; tries++) {
      signal?.throwIfAborted()
      const granted = await this.#acquire(fields, ttl, Math.max(0, end - now()), signal).catch((error) => {
        signal?.throwIfAborted()
        if (error.reason !== 'WITHDRAWN') throw error
      })
      if (granted) {
        const lock = new Lock(this.#calls, fields.name, ttl, granted, () => this.#locks.delete(lock))
        this.#locks.add(lock)
        if (this.#calls.isClosed) lock.abandon()
        return lock
      }
      if (tries >= TRIES && now() >= end) {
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

  /** Ends all calls and renewals. Locks that are still held are reported as lost, and expire with their leases. */
  close() {
    this.#calls.close()
    for (const lock of this.#locks) lock.abandon()
  }

  /** Resolves to the grant and its deadline, or to undefined if it has already expired. */
  async #acquire(fields, ttl, wait, signal) {
    const request = await this.#calls.request(signal)
    const message = { ...fields, request, wait_ms: wait === Infinity ? -1 : Math.round(1000 * wait) }
    const { answer, sent, cluster } = await this.#calls.call('lock', message, { wait, signal }).catch((error) => {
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
      lease = await extend(this.#calls, answer.token, ttl, { signal, cluster }).catch((error) => {
        this.#undo(request)
        throw error
      })
    }
    if (now() >= lease.until || signal?.aborted) return this.#undo(request)
    return { token: answer.token, cluster, slots: (answer.granted ?? []).flatMap((want) => want.held_slots), ...lease }
  }

  /** Cancels the request in the background. If that fails, any lock that it acquired expires with its lease. */
  #undo(request) {
    this.#calls.call('cancel', { request }, { timeout: UNDO_WITHIN, isBackground: true }).catch(() => {})
  }
}

/** Checks the options and turns them into fields of a request. An oversized request would end the shared stream. */
function lockFields(name, ttl, { shared = false, owner = '', reason = '', slots = 0, take = 0 }) {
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
const wellFormed = (text) => (typeof text === 'string' ? Buffer.from(text).toString() : text)
