// Works under a lock with stock gRPC.
//
// For TLS, set LOCKD_CACERT. Then identify yourself with LOCKD_TOKEN_FILE or LOCKD_TOKEN, or LOCKD_CERT and LOCKD_KEY.

import { randomBytes } from 'node:crypto'
import { readFileSync } from 'node:fs'
import { isIP } from 'node:net'
import { setTimeout as sleep } from 'node:timers/promises'
import { checkServerIdentity } from 'node:tls'
import grpc from '@grpc/grpc-js'
import { loadSync } from '@grpc/proto-loader'

const TTL_MS = 15_000
const WAIT_MS = 60_000
const TRANSIENT = new Set(['UNAVAILABLE', 'UNKNOWN', 'CANCELLED', 'DEADLINE_EXCEEDED', 'ABORTED'])
const OPTIONS = {
  'grpc.keepalive_time_ms': 2000,
  'grpc.keepalive_timeout_ms': 1000,
  'grpc.keepalive_permit_without_calls': 1,
  'grpc.max_reconnect_backoff_ms': 1000,
  'grpc.enable_http_proxy': 0,
}

const [addresses, name, steps] = process.argv.slice(2)
if (!/^\d+$/.test(steps)) fail('Usage: node lock.js HOST:PORT,HOST:PORT,HOST:PORT NAME STEPS')
const proto = `${import.meta.dirname}/../../lockd/proto/lockd.proto`
const { lockd } = grpc.loadPackageDefinition(loadSync(proto, { longs: Number, enums: String, defaults: true }))

/** Returns the contents of the file that an environment variable names, or null if the variable is not set. */
function readFile(variable) {
  return process.env[variable] ? readFileSync(process.env[variable]) : null
}

/** Returns a client for one node. */
function connect(address) {
  const ca = readFile('LOCKD_CACERT')
  if (!ca) return new lockd.v1.LockService(address, grpc.credentials.createInsecure(), OPTIONS)
  // Node does not allow an IP address as a TLS server name. Send a placeholder, and verify the real host.
  const host = new URL(`https://${address}`).hostname.replace(/^\[|\]$/g, '')
  const options = { ...OPTIONS, 'grpc.ssl_target_name_override': isIP(host) ? 'lockd' : host }
  const verify = { checkServerIdentity: (_, certificate) => checkServerIdentity(host, certificate) }
  const credentials = grpc.credentials.createSsl(ca, readFile('LOCKD_KEY'), readFile('LOCKD_CERT'), verify)
  return new lockd.v1.LockService(address, credentials, options)
}

// The access token is sent only over TLS.
const metadata = new grpc.Metadata()
const accessToken = readFile('LOCKD_TOKEN_FILE')?.toString() ?? process.env.LOCKD_TOKEN
if (accessToken && process.env.LOCKD_CACERT) metadata.set('authorization', `Bearer ${accessToken.trim()}`)

// Each node has a channel of its own, because a channel checks all certificates against a single host name.
const nodes = addresses.split(',').map((address) => ({ address, client: connect(address), isFailing: false }))
let current = 0

function isTransient(error) {
  return TRANSIENT.has(grpc.status[error.code])
}

/** Makes one attempt at a call. If it fails, the next attempt goes to the next node. */
function send(method, request, timeoutMs) {
  const node = nodes[current]
  return new Promise((resolve, reject) => {
    node.client[method](request, metadata, { deadline: Date.now() + timeoutMs }, (error, response) => {
      const wasFailing = node.isFailing
      node.isFailing = Boolean(error)
      if (!error) return resolve(response)
      if (isTransient(error) && !wasFailing) console.error(`${node.address} failed, retrying: ${error.details}`)
      current = (nodes.indexOf(node) + 1) % nodes.length
      reject(error)
    })
  })
}

/** Makes a call that does not wait for a lock, and repeats it for up to 30 seconds while nodes fail. */
async function call(method, request) {
  const giveUpAt = performance.now() + 30_000
  for (;;) {
    try {
      return await send(method, request, 2000)
    } catch (error) {
      if (!isTransient(error) || performance.now() > giveUpAt) throw error
    }
    await sleep(100)
  }
}

/** Returns a request ID that expires in four minutes on the cluster clock. */
async function newRequestId() {
  const { clockMs } = await call('IsLocked', { name })
  return { id: randomBytes(16), notAfterMs: clockMs + 240_000 }
}

/** Waits for the lock, and returns the response. Resending the request to another node keeps its place. */
async function acquire() {
  let request = await newRequestId()
  for (;;) {
    try {
      return await send('Lock', { name, ttlMs: TTL_MS, waitMs: WAIT_MS, inUse: true, request }, WAIT_MS + 10_000)
    } catch (error) {
      if (!isTransient(error)) {
        await call('Cancel', { request }).catch(() => {}) // An earlier attempt may still be queued.
        throw error
      }
      if (error.code === grpc.status.ABORTED) {
        await call('Cancel', { request })
        request = await newRequestId()
      }
    }
    await sleep(100)
    await call('IsLocked', { name }) // A short call finds a node that is working.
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

async function main() {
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
}

try {
  await main()
} catch (error) {
  fail(error.details ? `${grpc.status[error.code]}: ${error.details}` : error)
}
process.exit(0)
