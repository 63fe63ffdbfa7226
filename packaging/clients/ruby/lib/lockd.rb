# frozen_string_literal: true

require 'monitor'
require 'securerandom'
require 'lockd/calls'
require 'lockd/lock'

# A client for lockd, a Raft-replicated lock service. It renews locks in the background.
module Lockd
  # Safe for use by many threads.
  class Client
    NOT_AFTER_MS = 240_000 # for so long a new request id is accepted
    TRIES = 3 # of a request that was lost on its way
    UNDO_WITHIN = 300 # seconds

    # Creates a client for the given nodes (HOST:PORT). Pass a GRPC::Core::ChannelCredentials as `credentials` to use
    # TLS. `timeout` is the timeout of a call in seconds, including retries.
    def initialize(endpoints: ['127.0.0.1:2080'], token: nil, credentials: nil, timeout: 10)
      @calls = Calls.new(endpoints, token, credentials, timeout)
    end

    # Acquires a lock, and raises LockTimeout if it is not granted within `wait` seconds (nil waits forever). With a
    # block, it holds the lock while the block runs, and raises LockLost if the lock was lost. Otherwise it returns the
    # lock.
    def lock(name, ttl: 30, wait: nil, shared: false, owner: '', reason: '')
      raise ArgumentError, "ttl is #{ttl}; it is a number of seconds, more than 0" unless ttl.positive?

      held = acquire(name, ttl, wait, mode: shared ? :SHARED : :EXCLUSIVE, owner: owner, reason: reason)
      return held unless block_given?

      begin
        result = yield held
      rescue Exception # what went wrong in the block is told
        quietly { held.release }
        raise
      end
      held.release
      result
    end

    # Returns a new request id, which makes a request take effect only once, however often it is sent.
    def request
      V1::RequestId.new(id: SecureRandom.bytes(16), not_after_ms: @calls.clock + NOT_AFTER_MS)
    end

    private

    def acquire(name, ttl, wait, **fields)
      last = wait && (Lockd.now + wait)
      (1..).each do |tries|
        left = last && [0, last - Lockd.now].max
        message = V1::LockRequest.new(name: name, ttl_ms: (1000 * ttl).round, request: request,
                                      wait_ms: left ? (1000 * left).round : -1, **fields)
        held = ask(message, left)
        return Lock.new(self, @calls, name, ttl, *held) if held
        raise LockLost, "#{name} was lost on its way, #{tries} times" if tries >= TRIES && last && Lockd.now >= last
      end
    end

    # Returns the fencing token, the time at which the request was sent, and the deadline. Returns nil if the request
    # was withdrawn or its lease has already expired, so that a new one is needed.
    def ask(message, wait)
      answer, sent = @calls.call(:lock, message, wait: wait || Float::INFINITY)
      return if answer.outcome == :LOST
      raise LockTimeout, "#{message.name} is held by #{answer.holders.map(&:owner).join(', ')}" unless answer.acquired

      till = Lockd.deadline(sent, answer.lease_remaining_ms, answer.waited_ms)
      return [answer.token, sent, till] if Lockd.now < till

      undo(message.request)
      nil
    rescue Refused => e
      raise unless e.reason == 'WITHDRAWN'
    rescue LockTimeout, Unavailable
      raise
    rescue Exception # also of a thread that was interrupted while it waited
      undo(message.request)
      raise
    end

    # Cancels the request in the background. If that fails, any lock that it acquired expires with its lease.
    def undo(request)
      cancel = V1::CancelRequest.new(request: request)
      Thread.new { quietly { @calls.call(:cancel, cancel, timeout: UNDO_WITHIN) } }
    end

    def quietly
      yield
    rescue Error
      nil
    end
  end
end
