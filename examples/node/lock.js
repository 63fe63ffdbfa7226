// Works under a lock with stock gRPC. Usage: node lock.js IP:PORT,IP:PORT,IP:PORT NAME STEPS

import { randomBytes } from 'node:crypto'
import { readFileSync } from 'node:fs'
import { setTimeout as sleep } from 'node:timers/promises'
import { fileURLToPath } from 'node:url'
import grpc from '@grpc/grpc-js'
import { loadSync } from '@grpc/proto-loader'

const TTL_MS = 15_000
const WAIT_MS = 60_000
const TRANSIENT = new Set(['UNAVAILABLE', 'UNKNOWN', 'CANCELLED', 'DEADLINE_EXCEEDED', 'ABORTED'])
const OPTIONS = {
  'grpc.service_config': readFileSync(new URL('../service_config.json', import.meta.url), 'utf8'),
  'grpc.keepalive_time_ms': 2000,
  'grpc.keepalive_timeout_ms': 1000,
  'grpc.keepalive_permit_without_calls': 1,
  'grpc.max_reconnect_backoff_ms': 1000,
}

const [addresses, name, steps] = process.argv.slice(2)
const proto = fileURLToPath(new URL('../../lockd/proto/lockd.proto', import.meta.url))
const { lockd } = grpc.loadPackageDefinition(loadSync(proto, { longs: Number, enums: String, defaults: true }))
const locks = new lockd.v1.LockService(`ipv4:${addresses}`, grpc.credentials.createInsecure(), OPTIONS)

/** Makes one call, which gRPC may retry until the deadline. */
function send(method, request, timeoutMs) {
  const metadata = new grpc.Metadata({ waitForReady: true })
  return new Promise((resolve, reject) => {
    const done = (error, response) => (error ? reject(error) : resolve(response))
    locks[method](request, metadata, { deadline: Date.now() + timeoutMs }, done)
  })
}

/** Makes a call that does not wait for a lock, and repeats it for up to 30 seconds while nodes fail. */
async function call(method, request) {
  const giveUpAt = performance.now() + 30_000
  for (;;) {
    try {
      return await send(method, request, 2000)
    } catch (error) {
      if (!TRANSIENT.has(grpc.status[error.code]) || performance.now() > giveUpAt) throw error
    }
    await sleep(100)
  }
}

/** Returns a request ID that expires in four minutes on the cluster clock. */
async function newRequestId() {
  const { clockMs } = await call('IsLocked', { name })
  return { id: randomBytes(16), notAfterMs: clockMs + 240_000 }
}

/** Waits for the lock, and returns the response. If gRPC's retries fail, it cancels the request and starts over. */
async function acquire() {
  for (;;) {
    const request = await newRequestId()
    try {
      return await send('Lock', { name, ttlMs: TTL_MS, waitMs: WAIT_MS, inUse: true, request }, WAIT_MS + 10_000)
    } catch (error) {
      await call('Cancel', { request })
      if (!TRANSIENT.has(grpc.status[error.code])) throw error
    }
  }
}

/** Returns when the renewed lease ends, counting from before the call. That is now if the lock is lost. */
async function renew(token) {
  const sent = performance.now()
  const { outcome, leaseRemainingMs } = await call('Renew', { token, ttlMs: TTL_MS })
  return sent + 0.98 * (outcome === 'RENEWED' ? leaseRemainingMs : 0) - 50
}

/** Renews a lock in the background, and returns a function that tells whether it is certain to be held. */
async function keep(token) {
  let endsAt = await renew(token) // The grant may have been on its way for any part of the TTL.
  const isHeld = () => performance.now() < endsAt
  const renewals = async () => {
    while (isHeld()) {
      await sleep(TTL_MS / 3)
      const renewed = await renew(token)
      if (isHeld()) endsAt = renewed // A lock that has been lost stays lost.
    }
  }
  renewals().catch(console.error) // After an error, the lease runs out.
  return isHeld
}

function fail(message) {
  console.error(message)
  process.exit(1)
}

const { acquired, outcome, token } = await acquire()
if (!acquired) fail(`${name} was not acquired: ${outcome}`)
const isHeld = await keep(token)
let lost, unlocked
try {
  for (let step = 1; step <= Number(steps) && isHeld(); step++) {
    console.log(`token ${token}: step ${step}`) // Do your work here, and pass the token on for fencing.
    await sleep(100)
  }
} finally {
  lost = !isHeld()
  unlocked = await call('Unlock', { token, lost, request: await newRequestId() })
}
if (lost || !unlocked.released) fail(`${name} was lost`) // It may have been broken since the last renewal.
process.exit(0)
