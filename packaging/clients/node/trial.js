// The conformance tests drive this program. tests/packaging/clients/programs.py describes its commands.

import { createInterface } from 'node:readline'
import { setTimeout as sleep } from 'node:timers/promises'
import { LockdClient } from './lockd.js'

const PLANNED = new Error('planned')
const given = (word) => (word === '-' ? undefined : word)
let client, locks, waiting, lastError

const ways = {
  return() {},
  throw() {
    throw PLANNED
  },
  reject: () => Promise.reject(PLANNED),
  release: (lock) => lock.release(),
  close(lock) {
    client.close()
    return sleep(3_600_000, undefined, { signal: lock.lost })
  },
}

const commands = {
  open(endpoints, timeout, caFile, token) {
    const previous = client
    const options = { timeout: Number(timeout), caFile: given(caFile), token: given(token) }
    client = new LockdClient({ endpoints: endpoints.split(','), ...options })
    locks = {}
    previous?.close()
    return 'opened'
  },
  async close() {
    await client.close()
    return 'closed'
  },
  async lock(name, ttl, wait, slots = 0, take = 0) {
    const options = { ttl: Number(ttl), slots: Number(slots), take: Number(take) }
    const lock = await client.lock(name, { wait: wait === 'for-ever' ? Infinity : Number(wait), ...options })
    lock.lost.addEventListener('abort', () => locks[name] === lock && console.log('lost'))
    locks[name] = lock
    return `held ${lock.token}`
  },
  release: (name) => locks[name].release().then(() => 'released'),
  shutdown(name) {
    locks[name].release().catch(() => {})
    return commands.close()
  },
  standby(name) {
    client.lock(name).then(() => 'started', nameOf).then(console.log)
  },
  message: () => lastError.message,
  slots: (name) => locks[name].slots.join(' '),
  spin(name) {
    while (locks[name].held);
  },
  async block(name, way) {
    await client.withLock(name, { ttl: 3600 }, ways[way]).catch((error) => error === PLANNED || Promise.reject(error))
    return 'left'
  },
  async using(name, way) {
    await using lock = await client.lock(name, { ttl: 3600 })
    try {
      await ways[way](lock)
    } catch (error) {
      if (error !== PLANNED) throw error.cause ?? error // Node's APIs wrap a signal's reason in an AbortError.
    }
    return 'left'
  },
  async many(prefix, count) {
    const calls = Array.from({ length: count }, (_, index) => client.withLock(prefix + index, {}, () => {}))
    await Promise.allSettled(calls)
    await Promise.all(calls)
    return 'done'
  },
  truncated: (prefix) => client.withLock(`${prefix}\ud83d`, {}, () => 'done'),
  wait(name) {
    waiting = new AbortController()
    client.lock(name, { signal: waiting.signal }).catch(({ name }) => name === 'AbortError' && console.log('interrupted'))
  },
  interrupt: () => waiting.abort(),
}

function nameOf(error) {
  if (error instanceof RangeError || error.code === 'ENOENT') return 'Refused INVALID_ARGUMENT'
  return error.name === 'LockdError' ? `Refused ${error.reason}` : error.name
}

commands.open(...process.argv.slice(2))
for await (const line of createInterface({ input: process.stdin })) {
  const [verb, ...words] = line.split(' ')
  const answer = await (async () => commands[verb](...words))().catch((error) => {
    lastError = error
    return nameOf(error)
  })
  if (answer) console.log(answer)
}
