# frozen_string_literal: true

require 'etc'
require 'set'
require 'socket'
require 'lockd/calls'
require 'lockd/lock'

# A client for lockd, a Raft-replicated lock service. It renews locks in the background.
module Lockd
  # A client is safe for use by many threads.
  class Client
    TRIES = 3 # A request that does not wait gets this many tries if it is withdrawn or granted too late to use.
    UNDO_WITHIN = 300 # seconds
    UNDO_LINGER = 1 # A cancellation may delay `close` for this many seconds.
    TIME_TO_EXIT = 0.1 # Lock requests fail this many seconds after `close`, whose caller may want to exit.
    MAX_SLOTS = 4096
    MAX_TEXT = 8192 # Nodes usually have lower limits for each field.

    # Creates a client for the given nodes (HOST:PORT). To use TLS, pass either a CA certificate file (PEM) as
    # `ca_file`, or a GRPC::Core::ChannelCredentials as `credentials`. `timeout` is the timeout of a call in seconds,
    # including retries.
    def initialize(endpoints: ['127.0.0.1:2080'], token: nil, ca_file: nil, credentials: nil, timeout: 10)
      raise ArgumentError, 'endpoints must list at least one node' if endpoints.empty?
      raise ArgumentError, 'pass either ca_file or credentials, not both' if ca_file && credentials

      @calls = Calls.new(endpoints, token, ca_file ? trusting(ca_file) : credentials, timeout)
      @locks = Set.new
      @pending = {}.compare_by_identity # the ids of the lock requests that have no response yet, and their threads
      @is_closing = false
      @fail_after = -Float::INFINITY # Failed lock requests wait until this time before they raise their errors.
      @guard = Mutex.new
    end

    # Acquires a lock, and raises LockTimeout if it is not granted within `wait` seconds (nil waits forever). `slots` or
    # `take` makes it a semaphore. Without a block, this returns the lock. With a block, it releases the lock however
    # the block is left, and raises LockLost if the lock was lost and the block raised nothing. The default `owner` is
    # user@host:pid.
    def lock(name, ttl: 30, wait: nil, shared: false, owner: '', reason: '', slots: 0, take: 0)
      owner = default_owner if owner.to_s.empty?
      fields = { name: name, owner: owner, reason: reason, slots: slots, take: take }
      check(ttl, shared, **fields)
      fields[:mode] = (slots + take).positive? ? :SLOTS : (shared ? :SHARED : :EXCLUSIVE)
      return acquire(fields, ttl, wait) unless block_given?

      # Timeout and Thread#kill may interrupt the wait and the block, but not the steps that lead to the release.
      Thread.handle_interrupt(Object => :never) do
        held = Thread.handle_interrupt(Object => :on_blocking) { acquire(fields, ttl, wait) }
        Thread.handle_interrupt(Object => :immediate) { yield held }
      rescue Exception => e # Only the ensure clause needs to know of it.
        raise
      ensure
        e || Thread.current.status == 'aborting' ? quietly { held&.release } : held&.release
      end
    end

    # Waits up to the timeout for releases that are under way, and then ends all calls and renewals. Locks that are
    # still held are reported as lost, and expire with their leases. Waiting requests fail shortly after this returns.
    def close
      @fail_after = Lockd.now + @calls.timeout + UNDO_LINGER # A child that is forked now never sees this method end.
      @guard.synchronize do
        @is_closing = true
        # A release may pass its lock to one of these requests. In a forked child, the parent's threads are not alive.
        @pending.each { |request, thread| undo(request) if thread.alive? }
      end
      @calls.close
      @guard.synchronize { @locks.to_a }.each(&:held?)
      nil
    ensure
      @fail_after = Lockd.now + TIME_TO_EXIT
    end

    # Returns a new request id, which makes a request take effect only once, however often it is sent.
    def request
      @calls.request
    end

    private

    def default_owner
      @user ||= user_name
      "#{@user.b}@#{Socket.gethostname.b}:#{Process.pid}".force_encoding(Encoding::UTF_8).scrub
    end

    def user_name
      Etc.getpwuid&.name || Etc.getlogin || 'unknown' # Windows has no password database.
    rescue ArgumentError # A container's user may have no name.
      Process.uid.to_s
    end

    def trusting(ca_file)
      pem = File.binread(ca_file)
      raise ArgumentError, "ca_file: #{ca_file} contains no PEM certificate" unless pem.include?('BEGIN CERTIFICATE')

      GRPC::Core::ChannelCredentials.new(pem)
    end

    # Checks the options of a lock. An oversized or malformed request would end the stream that all calls share.
    def check(ttl, shared, slots:, take:, **texts)
      raise ArgumentError, "ttl is #{ttl}; it must be a positive number of seconds" unless ttl >= 0.001
      if texts.values.sum { |text| text.to_s.bytesize } > MAX_TEXT
        raise ArgumentError, "the name, owner and reason must not exceed #{MAX_TEXT} bytes in total"
      end
      texts.each do |field, text|
        raise ArgumentError, "#{field} is not valid #{text.to_s.encoding}" unless text.to_s.valid_encoding?
      end
      unless [slots, take].all? { |count| count.is_a?(Integer) && count.between?(0, MAX_SLOTS) }
        raise ArgumentError, "slots and take must be integers from 0 to #{MAX_SLOTS}"
      end
      raise ArgumentError, 'shared cannot be combined with slots or take' if shared && (slots + take).positive?
    end

    def acquire(fields, ttl, seconds)
      wait = Wait.new(seconds || Float::INFINITY)
      (1..).each do |tries|
        id = @calls.request(wait: wait)
        left = wait.left
        message = V1::LockRequest.new(ttl_ms: (1000 * ttl).round, wait_ms: left.finite? ? (1000 * left).round : -1,
                                      request: id, in_use: true, **fields)
        held = ask(message, ttl, wait)
        return held if held
        next if tries < TRIES || wait.left.positive?

        raise LockLost, "#{message.name}: #{tries} requests were withdrawn, or expired before the response arrived"
      end
    rescue Error
      sleep(TIME_TO_EXIT) while Lockd.now < @fail_after
      raise
    end

    # Returns the lock, or nil if the request was withdrawn or its lease has already expired, so that a new one is
    # needed. Unless the outcome is certain, the request is cancelled, for example if the thread is interrupted.
    def ask(message, ttl, wait)
      answer, sent, cluster = send_lock(message, wait)
      is_settled = !answer.acquired
      return explain(message.name, answer) unless answer.acquired

      held = Lock.new(@calls, message.name, ttl, answer, sent, cluster, wait: wait)
      return unless held.held?

      @guard.synchronize { @locks << held }
      held.start { @guard.synchronize { @locks.delete(held) } }
      is_settled = true
      held
    rescue Refused, Unavailable => e
      is_settled ||= answer.nil?
      raise unless e.is_a?(Refused) && wait.needs_new_request?(e.reason)
    ensure
      undo(message.request) unless is_settled
    end

    # Sends a lock request. If the client begins to close meanwhile, `close` cancels it and its response is void.
    def send_lock(message, wait)
      request = message.request
      @guard.synchronize do
        raise Unavailable, 'the client is closed' if @is_closing

        @pending[request] = Thread.current
      end
      response = @calls.call(:lock, message, wait: wait)
      @guard.synchronize do
        raise OutcomeUnknown, 'the client is closed' if @is_closing

        @pending.delete(request)
      end
      response
    ensure
      @guard.synchronize { @pending.delete(request) }
    end

    # Raises the error for a request that was not granted, unless a new request may succeed.
    def explain(name, answer)
      return if answer.outcome == :LOST
      if answer.outcome == :TOO_FEW_SLOTS
        raise Refused.new("#{name} has fewer slots than the request takes, or has no size", 'TOO_FEW_SLOTS')
      end

      owners = answer.holders.map(&:owner).reject(&:empty?).join(', ')
      raise LockTimeout, "#{name} is held by #{owners.empty? ? 'others' : owners}"
    end

    # Cancels the request in the background. If that fails, any lock that it acquired expires with its lease.
    def undo(request)
      cancel = V1::CancelRequest.new(request: request)
      quietly do
        thread = Lockd.background { quietly { @calls.call(:cancel, cancel, timeout: UNDO_WITHIN) } }
        @calls.releases.add(thread, UNDO_LINGER)
      end
    end

    # Ignores the client's errors, and the ThreadError that a call raises while the process is exiting.
    def quietly
      yield
    rescue Error, ThreadError
      nil
    end
  end
end
