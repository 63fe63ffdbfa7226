// Keeps a client to one cluster, even if its endpoints lead to several.

import { Failure } from './stream.js'

/** This reason means that most endpoints lead to another cluster than the client's. */
export const MISMATCH = 'CLUSTER_MISMATCH'

/** The first cluster that a client has reached, or its successor after a restore. */
export class Cluster {
  #first = ''
  #current = ''
  #reported // the latest cluster ID at each endpoint

  constructor(endpoints) {
    this.#reported = new Map(endpoints.map((address) => [address, '']))
  }

  /**
   * Returns a Failure if the node is in another cluster. A restored cluster takes the place of the original only if
   * most endpoints lead to it, because it may be a mere copy.
   */
  admit(address, { cluster_id: id, restored_from: restoredFrom }) {
    this.#reported.set(address, id)
    const count = [...this.#reported.values()].filter((each) => each === id).length
    const hasMajority = id !== '' && 2 * count > this.#reported.size
    this.#first ||= id
    if (!this.#current || (hasMajority && restoredFrom.includes(this.#first))) this.#current = id
    if (id === this.#current) return undefined
    const message = `the node is in cluster ${id || '(no ID)'}, but this client uses only cluster ${this.#current}`
    return new Failure(message, hasMajority ? { reason: MISMATCH, canRetry: false } : {})
  }
}
