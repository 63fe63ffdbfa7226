// Run this twice at the same time. The second run waits until the first has released the lock.
//     LOCKD_ENDPOINTS=127.0.0.1:2080 node sample.js nightly-report

import { setTimeout as work } from 'node:timers/promises'
import { LockdClient, LockTimeout } from './lockd.js'

const endpoints = (process.env.LOCKD_ENDPOINTS ?? '127.0.0.1:2080').split(',')
const client = new LockdClient({ endpoints, token: process.env.LOCKD_TOKEN, caFile: process.env.LOCKD_CACERT })

try {
  await client.withLock(process.argv[2] ?? 'sample', { ttl: 10, wait: 60, owner: 'sample.js' }, async (lock) => {
    console.log(`held, token ${lock.token}`)
    await work(2000, undefined, { signal: lock.lost }) // ends at once if the lock is lost
  })
  console.log('released')
} catch (error) {
  if (!(error instanceof LockTimeout)) throw error
  console.log(error.message)
} finally {
  client.close()
}
