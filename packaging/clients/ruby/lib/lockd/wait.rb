# frozen_string_literal: true

require 'lockd/clock'

module Lockd
  # A caller's wait for a lock, which can take several requests. Times are in seconds.
  class Wait
    def initialize(seconds)
      @last = Lockd.now + seconds
      @was_queued = false
    end

    # Returns the time until the wait ends, or until `grace` after that.
    def left(grace = 0)
      [0, @last + grace - Lockd.now].max
    end

    # Records that a node has queued one of the requests.
    def on_queued
      @was_queued = true
    end

    # Returns how much longer a failed call may be retried for the sake of the wait. A client that has never reached a
    # node may have wrong addresses, and a caller that set no limit may not expect to hang if the cluster is already
    # down.
    def retry_time(has_connected)
      @was_queued || (@last.finite? && has_connected) ? left : 0
    end

    # Returns whether a request was withdrawn, or its id has expired during a long outage.
    def needs_new_request?(reason)
      reason == 'WITHDRAWN' || (reason == 'TOO_OLD' && left.positive?)
    end
  end
end
