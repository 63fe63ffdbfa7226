// Sends calls to whichever node responds, and retries them when that is safe.

import { existsSync } from 'node:fs'
import { setTimeout as pause } from 'node:timers/promises'
import { fileURLToPath } from 'node:url'
import grpc from '@grpc/grpc-js'
import loader from '@grpc/proto-loader'
import { now } from './clock.js'
import { LockdError, OutcomeUnknown, Unavailable } from './errors.js'

const ATTEMPT = 2.5 // seconds that a node has for an answer, at most
const CLOCK_FRESH = 60
const OPTIONS = { 'grpc.keepalive_time_ms': 5000, 'grpc.keepalive_timeout_ms': 5000, 'grpc.enable_http_proxy': 0 }

/** These reasons mean that nothing changed, and that the call can be retried on another node. */
const UNDONE = new Set(['NO_LEADER', 'STOPPING', 'RECONNECT'])
/** These reasons mean that nothing is held under this request id, whatever happened to earlier attempts. */
const FINAL = new Set(['TOO_OLD', 'ANSWERED', 'WITHDRAWN', 'CANCELLED', 'INVALID_ARGUMENT', 'ID_REUSED'])

const { status } = grpc
const REPEATED = new Set([status.UNAVAILABLE, status.DEADLINE_EXCEEDED, status.CANCELLED, status.ABORTED])

const PROTO = ['../../../lockd/proto/lockd.proto', './lockd.proto'] // that of a checkout goes first
  .map((path) => fileURLToPath(new URL(path, import.meta.url)))
  .find(existsSync)
const { LockService, ClusterService } = grpc.loadPackageDefinition(
  loader.loadSync(PROTO, { keepCase: true, longs: Number, enums: String, defaults: true }),
).lockd.v1

/** Sends calls to whichever node responds. Retries have the same request id, so a call takes effect only once. */
export class Calls {
  #nodes
  #metadata = new grpc.Metadata()
  #place = 0
  #clock // { ms, seen }: the cluster's, while the present node answers
  #timeout

  constructor({ endpoints, token, tls, timeout }) {
    const credentials = tls
      ? grpc.credentials.createSsl(tls.ca ?? null, tls.key ?? null, tls.cert ?? null)
      : grpc.credentials.createInsecure()
    this.#nodes = endpoints.map((address) => ({
      address,
      locks: new LockService(address, credentials, OPTIONS),
      cluster: new ClusterService(address, credentials, OPTIONS),
    }))
    if (token) this.#metadata.set('authorization', `Bearer ${token}`)
    this.#timeout = timeout
  }

  /** Resolves to the cluster clock in milliseconds. Rejects with Unavailable if no node responds. */
  async clock(end = now() + this.#timeout) {
    for (let tries = 1; ; tries++) {
      if (this.#clock && now() - this.#clock.seen < CLOCK_FRESH) return this.#clock.ms
      const node = this.#nodes[this.#place]
      try {
        const answer = await this.#ask(node.cluster, 'Status', {}, share(end))
        if (!answer.leader_id) throw new Unavailable(`${node.address} knows no leader`, 'NO_LEADER')
        this.#clock = { ms: answer.clock_ms, seen: now() }
      } catch (error) {
        if (!(error instanceof Unavailable) && !REPEATED.has(error.code)) throw refusal(error)
        this.#leave(node)
        if (now() >= end) throw new Unavailable(`${node.address}: ${error.message}`, reasonOf(error))
        await this.#rest(tries)
      }
    }
  }

  /**
   * Resolves to the response, and the time at which the successful attempt was sent. The call may spend `wait` seconds
   * waiting for a lock. If `signal` aborts the call, its outcome is unknown.
   */
  async call(method, message, { wait = 0, timeout = this.#timeout, signal } = {}) {
    let end = now() + timeout
    let inDoubt = false
    for (let attempt = 1; ; attempt++) {
      let sent = now()
      let node
      try {
        await this.clock(end)
        node = this.#nodes[this.#place]
        sent = now()
        const numbered = method === 'Lock' ? { ...message, attempt } : message
        const within = wait ? wait + ATTEMPT : share(end)
        return { answer: await this.#ask(node.locks, method, numbered, within, signal), sent }
      } catch (error) {
        if (error instanceof LockdError) throw inDoubt ? new OutcomeUnknown(error.message, error.reason) : error
        const reason = reasonOf(error)
        if (signal?.aborted) throw new OutcomeUnknown('the call was given up')
        if (FINAL.has(reason)) throw refusal(error)
        if (!REPEATED.has(error.code)) throw inDoubt ? new OutcomeUnknown(error.message, reason) : refusal(error)
        inDoubt ||= !UNDONE.has(reason)
        this.#leave(node)
        if (now() - sent > ATTEMPT) end = Math.max(end, now() + timeout) // it had been waiting for its lock
        if (now() >= end) throw new (inDoubt ? OutcomeUnknown : Unavailable)(`${node.address}: ${error.message}`, reason)
        await this.#rest(attempt)
      }
    }
  }

  close() {
    for (const { locks, cluster } of this.#nodes) {
      locks.close()
      cluster.close()
    }
  }

  /** Switches to the next node, unless another call has already done so. */
  #leave(node) {
    if (this.#nodes[this.#place] !== node) return
    this.#clock = undefined
    this.#place = (this.#place + 1) % this.#nodes.length
  }

  /** Pauses after all nodes have been tried. */
  async #rest(tries) {
    if (tries % this.#nodes.length === 0) await pause(100 + 200 * Math.random())
  }

  #ask(service, method, message, seconds, signal) {
    const deadline = seconds === Infinity ? Infinity : Date.now() + 1000 * seconds
    return new Promise((resolve, reject) => {
      const done = (error, answer) => {
        signal?.removeEventListener('abort', cancel)
        if (error) reject(error)
        else resolve(answer)
      }
      const call = service[method](message, this.#metadata, { deadline }, done)
      const cancel = () => call.cancel()
      signal?.addEventListener('abort', cancel)
      if (signal?.aborted) cancel()
    })
  }
}

/** Returns one attempt's share of the remaining time, so that a hung node leaves time to try another. */
const share = (end) => Math.min(ATTEMPT, Math.max(0.1, (end - now()) / 2))
const reasonOf = (error) => error.reason ?? error.metadata?.get('lockd-reason')[0] ?? ''
const refusal = (error) => new LockdError(error.details ?? error.message, reasonOf(error))
