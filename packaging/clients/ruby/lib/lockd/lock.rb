# frozen_string_literal: true

require 'monitor'
require 'lockd/wait'

module Lockd
  # A granted lock. Rely on it only while `held?` returns true.
  class Lock
    MAX_SLEEP = 1 # Timers may stop while the machine sleeps, so the deadline is checked this often, in seconds.

    attr_reader :name
    # The fencing token, which is greater than that of every earlier grant.
    attr_reader :token
    # The numbers of the semaphore's slots that are held, counting from 0.
    attr_reader :slots

    def initialize(calls, name, ttl, grant, sent, cluster, wait: Wait.new(0))
      @cluster = cluster
      @calls = calls
      @name = name
      @ttl = ttl
      @token = grant.token
      @slots = grant.granted.flat_map { |want| want.held_slots.to_a }
      @till = Lockd.deadline(sent, grant.lease_remaining_ms, grant.waited_ms)
      # After a long wait, the allowance for clock drift uses up most of the lease.
      sent, @till = extend_lease(wait: wait) if @till - Lockd.now < ttl / 3.0
      @renew_at = sent + (ttl / 3.0)
      @state = :held
      @listeners = []
      @guard = Monitor.new
      @changed = @guard.new_cond
    end

    # Renews the lock in the background, and calls the block once it is released or lost. The client calls this.
    def start
      Lockd.background do
        @guard.synchronize { tend while held? }
        yield
      end
    end

    # Returns whether the lock is still held. It checks the clock, so it is correct even after the process was paused.
    def held?
      @guard.synchronize do
        finish(:lost) if Lockd.now >= @till || @calls.closed
        @state == :held
      end
    end

    # Raises LockLost unless the lock is held.
    def check!
      raise LockLost, "#{name} is not held any more" unless held?
    end

    # Calls the block in another thread when the lock is lost, or immediately if it is already lost. An expiry is
    # reported before anyone else can acquire the lock, and a break at the next renewal.
    def on_lost(&listener)
      is_lost = @guard.synchronize do
        @listeners << listener
        @state == :lost
      end
      listener.call if is_lost
    end

    # Releases the lock. Raises LockLost if it had already been lost, and does nothing if it was already released.
    def release
      @guard.synchronize do
        return if @state == :released

        check!
        @calls.releases.add(Thread.current, @calls.timeout)
        finish(:released)
      end
      raise LockLost, "#{name} was lost before it was released" unless unlock&.released
    ensure
      @calls.releases.delete(Thread.current)
    end

    private

    # Sends the release and returns the response. Its errors name the release, so that nobody repeats the work.
    def unlock
      message = V1::UnlockRequest.new(token: token, name: name, request: @calls.request)
      @calls.call(:unlock, message, cluster: @cluster).first
    rescue Error => e
      raise LockLost, "#{name} is lost: #{e.message}" if e.is_a?(Refused) && e.reason == Cluster::MISMATCH

      raise e, "could not release #{name}, which may stay held until its lease ends; " \
               "work done under it is unaffected: #{e.message}"
    end

    def finish(state)
      return unless @state == :held

      Lockd.uninterrupted do
        @state = state
        @changed.signal
        @listeners.each { |listener| tell(listener) } if state == :lost
      end
    end

    # Calls a listener in a new thread, or in this one if the process cannot start another.
    def tell(listener)
      Lockd.background(&listener)
    rescue ThreadError
      listener.call
    end

    # Starts a renewal if one is due, and sleeps. The renewal has its own thread, so that it cannot delay a loss.
    def tend
      start_renewal if Lockd.now >= @renew_at
      @changed.wait(([@till, @renew_at].min - Lockd.now).clamp(0, MAX_SLEEP))
    end

    def start_renewal
      Lockd.background { renew }
      @renew_at = Float::INFINITY # until this renewal has ended
    rescue ThreadError # The process cannot start another thread at the moment.
      @renew_at = Lockd.now + (@ttl / 10.0)
    end

    # Checks the deadline before it accepts a response, so that a late renewal cannot revive a lost lock.
    def renew
      sent, till = extend_lease(timeout: @till - Lockd.now)
      @guard.synchronize do
        finish(:lost) if till.zero?
        @till = [@till, till].max if held?
      end
      renew_at(sent + (@ttl / 3.0))
    rescue Error
      renew_at(Lockd.now + (Lockd.jitter * @ttl / 10)) # If no renewal succeeds, the deadline reports the loss.
    end

    def renew_at(time)
      @guard.synchronize do
        @renew_at = time
        @changed.signal
      end
    end

    # Sends a renewal, and returns when it was sent and the new deadline. The deadline is 0 if the hold has ended.
    def extend_lease(**options)
      message = V1::RenewRequest.new(token: token, ttl_ms: (1000 * @ttl).round)
      answer, sent = @calls.call(:renew, message, cluster: @cluster, **options)
      [sent, answer&.outcome == :RENEWED ? Lockd.deadline(sent, answer.lease_remaining_ms) : 0]
    end
  end
end
