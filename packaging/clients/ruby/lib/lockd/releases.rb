# frozen_string_literal: true

require 'lockd/clock'

module Lockd
  # Tracks the threads that are sending a release or a cancellation, so that closing the client can wait for them.
  class Releases
    POLL = 0.005 # seconds

    def initialize
      @deadlines = {}
      @guard = Mutex.new
    end

    # Makes `await` wait for a thread until it ends or is deleted, but for at most `limit` seconds from now.
    def add(thread, limit)
      @guard.synchronize do
        @deadlines.select! { |other, _| other.alive? }
        @deadlines[thread] = Lockd.now + limit
      end
    end

    def delete(thread)
      @guard.synchronize { @deadlines.delete(thread) }
    end

    # Waits for the releases that have begun so far. In a forked child, the parent's threads are not alive.
    def await
      @guard.synchronize { @deadlines.dup }.each do |thread, last|
        sleep(POLL) while thread.alive? && Lockd.now < last && @guard.synchronize { @deadlines[thread] == last }
      end
    end
  end
end
