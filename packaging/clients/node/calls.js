// Sends calls to whichever node responds, and retries them when that is safe.

import { randomBytes, randomInt } from 'node:crypto'
import { isIP } from 'node:net'
import { setTimeout as sleep } from 'node:timers/promises'
import { checkServerIdentity } from 'node:tls'
import grpc from '@grpc/grpc-js'
import { clamp, jitter, now } from './clock.js'
import { Cluster, MISMATCH } from './cluster.js'
import { LockdError, OutcomeUnknown, Unavailable } from './errors.js'
import { Failure, FINAL, Stream } from './stream.js'
import { Wait } from './wait.js'

const ATTEMPT = 2.5 // A node may be silent for this many seconds. Each retry allows this much more.
const MIN_PAUSE = 0.1
const MAX_PAUSE = 5
const STABLE_AFTER = 10 // A stream that lasts this many seconds resets the back-off.
const IDLE_MS = 250 // An unused stream is ended after this time, because it would keep the process from exiting.
const CLOSE_POLL_MS = 5
const NOT_AFTER_MS = 240_000 // A new request id is accepted for this long.
const OPTIONS = {
  'grpc.keepalive_time_ms': 10_000,
  'grpc.keepalive_timeout_ms': 5000,
  'grpc.enable_http_proxy': 0,
  'grpc.use_local_subchannel_pool': 1,
}

/** Returns a gRPC client for one node. */
function openChannel(address, tls) {
  if (!tls) return new grpc.Client(address, grpc.credentials.createInsecure(), OPTIONS)
  const host = address.replace(/:\d+$/, '').replace(/^\[|\]$/g, '')
  const options = { ...OPTIONS }
  const verify = {}
  if (isIP(host)) {
    // Node does not allow an IP address as a TLS server name. Send a placeholder, and verify the real host.
    options['grpc.ssl_target_name_override'] = 'lockd'
    verify.checkServerIdentity = (_, certificate) => checkServerIdentity(host, certificate)
  }
  const credentials = grpc.credentials.createSsl(tls.ca ?? null, tls.key ?? null, tls.cert ?? null, verify)
  return new grpc.Client(address, credentials, options)
}

/** Sends calls to whichever node responds. Retries have the same request id, so a call takes effect only once. */
export class Calls {
  #isClosed = false
  #hasConnected = false // whether a node has been ready at some time
  #releases = new Set() // the releases and cancellations that are under way
  #endpoints = [] // The current node is first.
  #cluster
  #tls
  #metadata = new grpc.Metadata()
  #timeout
  #channel
  #stream
  #failures = 0 // the number of streams in a row that failed before the current one
  #jitter // scales the pause after the current stream
  #users = 0
  #idleTimer

  constructor({ endpoints, token, tls, timeout }) {
    // Shuffling spreads clients over the nodes.
    for (const address of endpoints) this.#endpoints.splice(randomInt(this.#endpoints.length + 1), 0, address)
    this.#cluster = new Cluster(endpoints)
    this.#tls = tls
    // This throws now, rather than during a failover, if gRPC cannot parse an address.
    for (const address of endpoints) openChannel(address, this.#tls).close()
    if (token) this.#metadata.set('authorization', `Bearer ${token.trim()}`)
    this.#timeout = timeout
  }

  /** Resolves to a new request id. */
  async request(options) {
    const clock = this.#stream?.clock ?? (await this.call('status', {}, options)).answer.clock_ms
    return { id: randomBytes(16), not_after_ms: clock + NOT_AFTER_MS }
  }

  /**
   * Resolves to the response, and the time at which the successful attempt was sent. A call that is part of a `wait`
   * can outlast its timeout. If `signal` aborts a call that was sent, its outcome is unknown. A background call lets
   * the process exit while it waits to reconnect.
   *
   * The result also has the node's `cluster` ID, which a call with a fencing token must pass back. In another cluster,
   * the same number may be someone else's, so the call is not sent and its outcome is NOT_HELD.
   */
  async call(kind, message, { wait = new Wait(0), timeout = this.#timeout, signal, cluster, isBackground } = {}) {
    const requested = wait.left()
    let end = now() + timeout
    let attempt = 0
    let isInDoubt = false
    this.use()
    try {
      for (let allowed = ATTEMPT; ; allowed += ATTEMPT) {
        let address
        let wasQueued = false
        const onQueued = () => {
          wasQueued = true
          wait.onQueued()
        }
        try {
          const stream = await this.#connect(end, signal, isBackground)
          address = this.#endpoints[0]
          await stream.ready(clamp((end - now()) / 2, MIN_PAUSE, allowed))
          const patience = clamp((end - now()) / 2, MIN_PAUSE, Math.max(allowed, 3 * stream.roundTrip))
          this.#hasConnected = true
          if (signal?.aborted) throw new Failure('the call was aborted')
          const sent = now()
          if (cluster && !stream.clusters.includes(cluster)) return { answer: { outcome: 'NOT_HELD' }, sent }
          const operation = { [kind]: kind === 'lock' ? { ...message, attempt: ++attempt } : message }
          const result = await stream.exchange(operation, { patience, end, wait: requested, signal, onQueued })
          return { answer: result[kind], sent, cluster: stream.clusters[0] }
        } catch (failure) {
          if (!(failure instanceof Failure)) throw failure
          const { message: text, reason, canRetry } = failure
          if (cluster && reason === MISMATCH) return { answer: { outcome: 'NOT_HELD' }, sent: now() }
          // Moving the end by one timeout at a time keeps the pauses and the attempts short.
          const retryTime = wasQueued ? wait.left(timeout) : wait.retryTime(this.#hasConnected)
          end = Math.max(end, now() + Math.min(timeout, retryTime))
          isInDoubt ||= failure.isInDoubt && kind !== 'status'
          if (FINAL.has(reason) || !(canRetry || isInDoubt)) throw new LockdError(text, reason)
          if (canRetry && !this.#isClosed && !signal?.aborted && now() < end) continue
          throw new (isInDoubt ? OutcomeUnknown : Unavailable)(address ? `${address}: ${text}` : text, reason)
        }
      }
    } finally {
      this.unuse()
    }
  }

  /** Keeps the stream open until `unuse` is called. */
  use() {
    this.#users++
    clearTimeout(this.#idleTimer)
  }

  unuse() {
    if (--this.#users > 0) return
    this.#idleTimer = setTimeout(() => {
      if (this.#stream?.cause) return
      this.#stream?.end(new Failure('the stream is idle'))
      this.#stream = undefined
    }, IDLE_MS).unref()
  }

  /** Runs a release or a cancellation, which may delay `close` for `limit` seconds. */
  async releasing(work, limit = this.#timeout) {
    const release = { end: now() + limit }
    this.#releases.add(release)
    try {
      return await work()
    } finally {
      this.#releases.delete(release)
    }
  }

  /** Waits for the releases that are under way, and then ends all calls. */
  async close() {
    const end = now() + this.#timeout
    for (const release of this.#releases) {
      while (this.#releases.has(release) && now() < Math.min(end, release.end)) await sleep(CLOSE_POLL_MS)
    }
    this.#isClosed = true
    this.#stream?.end(new Failure('the client is closed'))
    this.#channel?.close()
  }

  /**
   * Resolves to the current stream, or to a new one to the next node. There is a pause whenever all nodes have failed.
   * It doubles each time, but is at most a quarter of the time that is left until `end`. All calls share the pause, so
   * the rate of new connections does not grow with the number of locks.
   */
  async #connect(end, signal, isBackground) {
    for (;;) {
      if (this.#isClosed) throw new Failure('the client is closed')
      if (signal?.aborted) throw new Failure('the call was aborted')
      if (!this.#stream) return this.#open()
      const { cause, opened, endedAt } = this.#stream
      if (!cause) return this.#stream
      const failures = endedAt - opened > STABLE_AFTER ? 1 : this.#failures + 1
      const rounds = failures / this.#endpoints.length
      const backOff = Math.min(MIN_PAUSE * 2 ** rounds, MAX_PAUSE)
      const pause = Number.isInteger(rounds) ? this.#jitter * clamp((end - endedAt) / 4, MIN_PAUSE, backOff) : 0
      const left = endedAt + pause - now()
      if (left <= 0) {
        this.#failures = failures
        this.#endpoints.push(this.#endpoints.shift())
        this.#channel.close()
        this.#channel = undefined
        return this.#open()
      }
      if (now() >= end) return this.#stream
      // Sleeping in short steps lets this notice a closed client or an aborted call.
      await sleep(1000 * Math.min(left, MIN_PAUSE), undefined, { ref: !isBackground })
    }
  }

  #open() {
    const [address] = this.#endpoints
    this.#channel ??= openChannel(address, this.#tls)
    this.#stream = new Stream(this.#channel, this.#metadata, (status) => this.#cluster.admit(address, status))
    this.#jitter = jitter()
    return this.#stream
  }
}
