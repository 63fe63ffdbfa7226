# frozen_string_literal: true

module Lockd
  # A granted lock. Rely on it only while `held?` returns true.
  class Lock
    LONGEST_NAP = 1 # second: a sleeping thread may not count what the machine sleeps

    # The fencing token, which is greater than that of every earlier grant.
    attr_reader :name, :token

    def initialize(client, calls, name, ttl, token, sent, till)
      @client = client
      @calls = calls
      @name = name
      @ttl = ttl
      @token = token
      @till = till
      @renew_at = sent + (ttl / 3.0)
      @is_over = @is_lost = false
      @listeners = []
      @guard = Monitor.new
      @renewals = Thread.new { renew_on_time }
      @watch = Thread.new { sleep([@till - Lockd.now, LONGEST_NAP].min.clamp(0, LONGEST_NAP)) while held? }
    end

    # Returns whether the lock is still held. It checks the clock, so it is correct even after the process was paused.
    def held?
      lose if @guard.synchronize { !@is_over && Lockd.now >= @till }
      !@is_over
    end

    # Raises LockLost unless the lock is held.
    def check!
      raise LockLost, "#{name} is not held any more" unless held?
    end

    # Calls the block in another thread when the lock is lost, before anyone else can acquire it, or immediately if it
    # is already lost.
    def on_lost(&listener)
      is_lost = @guard.synchronize do
        @listeners << listener
        @is_lost
      end
      listener.call if is_lost
    end

    # Releases the lock. Raises LockLost if it had already been lost.
    def release
      check!
      @guard.synchronize { @is_over = true }
      unlock = V1::UnlockRequest.new(token: token, name: name, request: @client.request)
      answer, = @calls.call(:unlock, unlock)
      raise LockLost, "#{name} was lost before it was released" unless answer.released
    end

    private

    def lose
      told = @guard.synchronize do
        return if @is_over

        @is_over = @is_lost = true
        @listeners.dup
      end
      told.each(&:call)
    end

    def renew_on_time
      while held?
        left = @renew_at - Lockd.now
        left.positive? ? sleep([left, LONGEST_NAP].min) : renew
      end
    end

    # Checks the deadline before it accepts a response, so that a late renewal cannot revive a lost lock.
    def renew
      renewal = V1::RenewRequest.new(token: token, ttl_ms: (1000 * @ttl).round)
      answer, sent = @calls.call(:renew, renewal, timeout: [0, @till - Lockd.now].max)
      return unless held?
      return lose unless answer.outcome == :RENEWED

      @guard.synchronize { @till = [@till, Lockd.deadline(sent, answer.lease_remaining_ms)].max }
      @renew_at = sent + (@ttl / 3.0)
    rescue Error
      @renew_at = Lockd.now + (@ttl / 10.0) # the deadline tells if none succeeds
    end
  end
end
