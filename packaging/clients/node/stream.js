// Carries all operations to one node, on a single Stream call.

import { existsSync } from 'node:fs'
import { join } from 'node:path'
import grpc from '@grpc/grpc-js'
import loader from '@grpc/proto-loader'
import { now } from './clock.js'

const BATCH_BYTES = 12 * 1024 // Every node accepts messages of 16 KiB.
const CLOCK_FRESH = 60
const PING_AFTER = 0.6 // A silent node is pinged after this share of the time for which it may be silent.
const LONGEST_TIMER = 2 ** 31 - 1

/** These reasons mean that nothing changed, and that the call can be retried on another node. */
const NOT_EXECUTED = new Set(['NO_LEADER', 'STOPPING', 'RECONNECT', 'NODE_FULL'])
/** These reasons mean that nothing is held under this request id, whatever happened to earlier attempts. */
export const FINAL = new Set(['TOO_OLD', 'ANSWERED', 'WITHDRAWN', 'CANCELLED', 'INVALID_ARGUMENT', 'ID_REUSED'])

const codes = (...names) => new Set(names.map((name) => grpc.status[name]))
const RETRYABLE = codes('UNAVAILABLE', 'DEADLINE_EXCEEDED', 'CANCELLED', 'ABORTED', 'UNKNOWN', 'INTERNAL')
/** UNIMPLEMENTED is no refusal, because gRPC reports it for the 404 of a proxy that has no route to a node. */
const STREAM_REFUSED = codes('UNAUTHENTICATED', 'PERMISSION_DENIED')

const PROTO = ['../../../lockd/proto/lockd.proto', './lockd.proto'] // A clone's file is newer than the copy.
  .map((path) => join(import.meta.dirname, path))
  .find(existsSync)
const definitions = loader.loadSync(PROTO, { keepCase: true, longs: Number, enums: String, defaults: true })
const METHOD = definitions['lockd.v1.LockService'].Stream

/** Describes why one attempt at a call failed. If it is in doubt, the attempt may have taken effect. */
export class Failure extends Error {
  constructor(message, { reason = '', canRetry = true, isInDoubt = false } = {}) {
    super(message)
    Object.assign(this, { reason, canRetry, isInDoubt })
  }
}

/** A Stream call to one node. It is never reopened. */
export class Stream {
  opened = now()
  /** The Failure that ended the stream, and when it did. */
  cause
  endedAt
  /** The ID of the node's cluster, and then those that it was restored from. It is set once the stream is ready. */
  clusters
  /** How long the latest ping took, including the handshakes if it was the first. */
  roundTrip = 0

  #call
  #pending = new Map() // a callback for each operation, by id
  #outbox = []
  #lastId = 0
  #received = 0 // the number of messages from the node
  #clock
  #handshake
  #isPinged = false

  /** Opens the stream. `admit` gets the node's first status, and returns a Failure if the node must not be used. */
  constructor(channel, metadata, admit) {
    this.#call = channel.makeBidiStreamRequest(METHOD.path, (bytes) => bytes, METHOD.responseDeserialize, metadata)
    this.#call.on('data', ({ results }) => this.#deliver(results))
    this.#call.on('error', (error) => this.end(streamFailure(error)))
    this.#call.on('end', () => setImmediate(() => this.end(new Failure('the node ended the stream'))))
    this.#handshake = new Promise((resolve) => {
      this.#ping((status) => {
        const failure = this.cause ?? admit(status)
        if (failure) this.end(failure)
        else this.clusters = [status.cluster_id, ...status.restored_from]
        resolve()
      })
    })
  }

  /** The cluster clock, if the node has reported it recently. */
  get clock() {
    return !this.cause && now() - this.#clock?.read < CLOCK_FRESH ? this.#clock.ms : undefined
  }

  /** Resolves once the node has reported a leader. */
  async ready(patience) {
    if (!this.clusters) {
      const timer = setTimeout(() => this.end(new Failure('the node did not respond')), 1000 * patience)
      await this.#handshake
      clearTimeout(timer)
    }
    if (this.cause) throw this.cause
  }

  /**
   * Sends an operation and resolves to its result. The stream is ended if the node sends nothing at all for `patience`
   * seconds, despite a ping. A node that is merely slow has until `end`, and a queued request calls `onQueued` and has
   * `wait` seconds more.
   */
  exchange(operation, { patience, end, wait, signal, onQueued }) {
    return new Promise((resolve, reject) => {
      if (this.cause) throw this.cause
      let timer
      let wasQueued = false
      const finish = (failure, result) => {
        clearTimeout(timer)
        signal?.removeEventListener('abort', abort)
        this.#pending.delete(id)
        if (failure) reject(failure)
        else resolve(result)
      }
      const giveUp = (message) => finish(new Failure(message, { isInDoubt: true }))
      const abort = () => giveUp('the call was aborted')
      const watch = (seconds, hasPinged = false, received = this.#received) => {
        clearTimeout(timer)
        if (1000 * seconds > LONGEST_TIMER) return
        timer = setTimeout(() => {
          const isSilent = received === this.#received
          if (wasQueued || (isSilent && hasPinged)) return this.end(new Failure('the node did not respond'))
          if (now() >= end) return giveUp('the call timed out')
          if (isSilent) this.#ping()
          watch(isSilent ? (1 - PING_AFTER) * patience : Math.min(PING_AFTER * patience, end - now()), isSilent)
        }, 1000 * seconds)
      }
      const id = this.#send(operation, (result) => {
        if (!result) return giveUp(this.cause.message)
        if (result.lock?.outcome === 'QUEUED') {
          wasQueued = true
          onQueued()
          return watch(wait + patience)
        }
        const failure = failureIn(result)
        finish(failure, result)
        if (failure?.canRetry) this.end(new Failure(failure.message, { reason: failure.reason }))
      })
      watch(PING_AFTER * patience)
      signal?.addEventListener('abort', abort)
    })
  }

  /** Cancels the call and fails the pending operations. */
  end(cause) {
    if (this.cause) return
    this.cause = cause
    this.endedAt = now()
    this.#call.cancel()
    for (const callback of this.#pending.values()) callback()
    this.#pending.clear()
  }

  /** Asks for the node's status, unless a ping is pending. The stream ends if the node cannot commit. */
  #ping(callback) {
    if (this.#isPinged) return
    this.#isPinged = true
    const sent = now()
    const id = this.#send({ status: {} }, (result) => {
      this.#pending.delete(id)
      this.#isPinged = false
      this.roundTrip = now() - sent
      const failure = result && failureIn(result)
      if (failure) this.end(failure)
      callback?.(result?.status)
    })
  }

  /** Queues an operation and returns its id. The callback gets each result, or nothing if the stream ends. */
  #send(operation, callback) {
    const id = ++this.#lastId
    const bytes = METHOD.requestSerialize({ operations: [{ id, ...operation }] })
    if (this.#outbox.push(bytes) === 1) setImmediate(() => this.#write())
    this.#pending.set(id, callback)
    return id
  }

  /** Sends the outbox in batches. Concatenated requests form one request with all their operations. */
  #write() {
    while (this.#outbox.length && !this.cause) {
      let size = 0
      const count = this.#outbox.findIndex((bytes, index) => (size += bytes.length) > BATCH_BYTES && index > 0)
      this.#call.write(Buffer.concat(this.#outbox.splice(0, count < 0 ? Infinity : count)))
    }
  }

  #deliver(results) {
    this.#received++
    for (const result of results) {
      if (isReady(result.status)) this.#clock = { ms: result.status.clock_ms, read: now() }
      this.#pending.get(result.id)?.(result)
    }
  }
}

/** Returns whether a node has a leader and a cluster ID, which a new cluster gets just after its first election. */
function isReady(status) {
  return status?.leader_id > 0 && status.cluster_id !== ''
}

function failureIn({ error, status }) {
  if (status?.machine_version < 14) {
    return new Failure('the node is older than lockd 0.21: upgrade the cluster first')
  }
  if (status && !isReady(status)) return new Failure('the node knows no leader', { reason: 'NO_LEADER' })
  if (status?.stalled) return new Failure('the node has stalled')
  if (!error) return undefined
  const { code, reason, message } = error
  const canRetry = RETRYABLE.has(code) && !FINAL.has(reason)
  return new Failure(message, { reason, canRetry, isInDoubt: canRetry && !NOT_EXECUTED.has(reason) })
}

/** Classifies the error that ended a stream, for the calls that had not sent anything on it. */
function streamFailure({ code, details, metadata }) {
  if (!STREAM_REFUSED.has(code)) return new Failure(details)
  return new Failure(details, { reason: metadata?.get('lockd-reason')[0] ?? grpc.status[code], canRetry: false })
}
