/** The base class of the client's errors. `reason`, such as PERMISSION_DENIED, is empty if no node gave one. */
export class LockdError extends Error {
  /**
   * Makes `instanceof` recognise a LockLost that JavaScript has wrapped because its `await using` block also threw.
   * The lock cannot tell whether its signal has ended the block, so it must report the loss in either case.
   */
  static [Symbol.hasInstance](value) {
    const isWrappedLoss = value?.name === 'SuppressedError' && value.error instanceof LockLost
    return super[Symbol.hasInstance](isWrappedLoss ? value.error : value)
  }

  constructor(message, reason = '') {
    super(message)
    this.name = new.target.name
    this.reason = reason
  }
}

/** The lock was not granted within the wait. `holders` lists who holds it. */
export class LockTimeout extends LockdError {
  constructor(message, holders) {
    super(message)
    this.holders = holders
  }
}

/** The lock was lost before it was released, so someone else may hold it. */
export class LockLost extends LockdError {}

/** No node responded, or none could reach a leader. The call had no effect. */
export class Unavailable extends LockdError {}

/** The call may or may not have taken effect. Any lock that it acquired is released, or expires with its lease. */
export class OutcomeUnknown extends LockdError {}
