/// <reference types="node" />

export interface ClientOptions {
  /** All nodes, as HOST:PORT. Default: 127.0.0.1:2080 */
  endpoints?: string[]
  /** The access token, if the cluster requires one. */
  token?: string
  /** Turns on TLS with this CA certificate file (PEM). */
  caFile?: string
  /** Turns on TLS with these CA certificates, client certificate and key (PEM). */
  tls?: { ca?: Buffer; cert?: Buffer; key?: Buffer }
  /** The timeout of a call in seconds, including retries. Default: 10 */
  timeout?: number
}

export interface LockOptions {
  /** The lock expires this many seconds after its last renewal. Default: 30 */
  ttl?: number
  /** How many seconds to wait for the lock; 0 does not wait. Default: forever */
  wait?: number
  /** Takes a shared lock, which other shared holders can hold at the same time. */
  shared?: boolean
  /** Makes the lock a semaphore with this many slots. Default: the size that an admin has set */
  slots?: number
  /** Makes the lock a semaphore, and takes this many of its slots. Default: 1 */
  take?: number
  /** A label that shows others who holds the lock. Default: user@host:pid */
  owner?: string
  /** Why the lock is held. */
  reason?: string
  /** Cancels the wait. */
  signal?: AbortSignal
}

export interface Holder {
  name: string
  token: number
  owner: string
  reason: string
}

export declare class LockdClient {
  constructor(options?: ClientOptions)
  /** Acquires a lock. Rejects with LockTimeout if it is not granted within `wait`. */
  lock(name: string, options?: LockOptions): Promise<Lock>
  /** Runs `work` under a lock. Rejects with LockLost if the lock was lost in the meantime. */
  withLock<T>(name: string, options: LockOptions, work: (lock: Lock) => Promise<T> | T): Promise<T>
  /**
   * Ends all calls and renewals, and resolves once the releases that are under way have ended or the timeout has
   * passed. Locks that are still held are reported as lost at once, and expire with their leases.
   */
  close(): Promise<void>
}

export declare class Lock {
  readonly name: string
  /** The fencing token, which is greater than that of every earlier grant. */
  readonly token: number
  /** The numbers of the semaphore's slots that are held, counting from 0. Empty for other locks. */
  readonly slots: number[]
  /** Whether the lock is still held, by the local clock. */
  readonly held: boolean
  /** An AbortSignal that fires before an expired lock can pass to anyone else, or at the next renewal after a break. */
  readonly lost: AbortSignal
  /** Throws LockLost unless the lock is held. */
  check(): void
  /** Releases the lock. Rejects with LockLost if it had already been lost. Further calls have the same result. */
  release(): Promise<void>
  /** Stops renewing the lock and reports it as lost. It expires with its lease. */
  abandon(): void
  /**
   * Releases the lock at the end of an `await using` block. Rejects with LockLost if it has expired or was broken,
   * unless `release` has already done so.
   */
  [Symbol.asyncDispose](): Promise<void>
}

export declare class LockdError extends Error {
  /** The error's reason, such as PERMISSION_DENIED. Empty if no node gave one. */
  readonly reason: string
}
/** The lock was not granted within the wait. */
export declare class LockTimeout extends LockdError {
  readonly holders: Holder[]
}
/** The lock was lost before it was released, so someone else may hold it. */
export declare class LockLost extends LockdError {}
/** No node responded, or none could reach a leader. The call had no effect. */
export declare class Unavailable extends LockdError {}
/** The call may or may not have taken effect. */
export declare class OutcomeUnknown extends LockdError {}
