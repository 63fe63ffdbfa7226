# frozen_string_literal: true

require 'lockd/stream'

module Lockd
  # The first cluster that a client has reached, or its successor after a restore.
  class Cluster
    # This reason means that most endpoints lead to another cluster than the client's.
    MISMATCH = 'CLUSTER_MISMATCH'

    def initialize(endpoints)
      @first = @current = ''
      @reported = endpoints.to_h { |address| [address, ''] } # the latest cluster ID at each endpoint
      @guard = Mutex.new
    end

    # Returns a Failure if the node is in another cluster. A restored cluster takes the place of the original only if
    # most endpoints lead to it, because it may be a mere copy.
    def admit(address, status)
      @guard.synchronize do
        id = @reported[address] = status.cluster_id
        has_majority = !id.empty? && 2 * @reported.values.count(id) > @reported.size
        @first = @current = id if @first.empty?
        @current = id if has_majority && status.restored_from.include?(@first)
        next if id == @current

        message = "the node is in cluster #{id.empty? ? '(no ID)' : id}, but this client uses only cluster #{@current}"
        has_majority ? Failure.new(message, reason: MISMATCH, can_retry: false) : Failure.new(message)
      end
    end
  end
end
