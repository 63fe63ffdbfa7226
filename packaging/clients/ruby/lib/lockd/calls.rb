# frozen_string_literal: true

require 'lockd_services_pb'

module Lockd
  class Error < StandardError; end

  # The lock was not granted within the wait.
  class LockTimeout < Error; end

  # The lock was lost before it was released, so someone else may hold it.
  class LockLost < Error; end

  # No node responded, or none could reach a leader. Nothing changed.
  class Unavailable < Error; end

  # The call may or may not have taken effect. Any lock that it acquired is released, or expires with its lease.
  class OutcomeUnknown < Error; end

  # A node rejected the call, and nothing changed. `reason` is a name such as PERMISSION_DENIED.
  class Refused < Error
    attr_reader :reason

    def initialize(message, reason)
      super(message)
      @reason = reason
    end
  end

  RATE_BOUND = 0.01 # by how much the rates of two clocks may differ
  MARGIN = 0.05
  CLOCK = Process.const_defined?(:CLOCK_BOOTTIME) ? Process::CLOCK_BOOTTIME : Process::CLOCK_MONOTONIC

  # Reads the clock for leases, in seconds. On Linux, it keeps counting while the machine sleeps.
  def self.now
    Process.clock_gettime(CLOCK)
  end

  # Returns the earliest time at which a lease can expire. `left` and `waited` come from the response, in milliseconds.
  def self.deadline(sent, left, waited = 0)
    span = (left + waited) / 1000.0
    sent + span - ((2 * RATE_BOUND * span) + MARGIN)
  end

  # Sends calls to whichever node responds. Retries have the same request id, so a call takes effect only once.
  class Calls
    ATTEMPT = 2.5 # seconds that a node has for an answer, at most
    CLOCK_FRESH = 60
    OPTIONS = { 'grpc.keepalive_time_ms' => 5000, 'grpc.keepalive_timeout_ms' => 5000,
                'grpc.enable_http_proxy' => 0 }.freeze
    # These reasons mean that nothing changed, and that the call can be retried on another node.
    UNDONE = %w[NO_LEADER STOPPING RECONNECT].freeze
    # These reasons mean that nothing is held under this request id, whatever happened to earlier attempts.
    FINAL = %w[TOO_OLD ANSWERED WITHDRAWN CANCELLED INVALID_ARGUMENT ID_REUSED].freeze
    REPEATED = [GRPC::Unavailable, GRPC::DeadlineExceeded, GRPC::Cancelled, GRPC::Aborted].freeze

    Node = Struct.new(:address, :locks, :cluster)

    def initialize(endpoints, token, credentials, timeout)
      security = credentials || :this_channel_is_insecure
      @nodes = endpoints.map do |address|
        Node.new(address, V1::LockService::Stub.new(address, security, channel_args: OPTIONS),
                 V1::ClusterService::Stub.new(address, security, channel_args: OPTIONS))
      end
      @metadata = token ? { 'authorization' => "Bearer #{token}" } : {}
      @timeout = timeout
      @place = 0
      @clock = nil # the cluster's in milliseconds, and when it was seen, while the present node answers
      @guard = Mutex.new
    end

    # Returns the cluster clock. Raises Unavailable if no node responds.
    def clock(last = Lockd.now + @timeout)
      reach(last)[1]
    end

    # Returns the response, and the time at which the successful attempt was sent. The call may spend `wait` seconds
    # waiting for a lock.
    def call(method, message, wait: 0, timeout: @timeout)
      last = Lockd.now + timeout
      in_doubt = false
      (1..).each do |attempt|
        node, = reach(last, in_doubt)
        message.attempt = attempt if method == :lock
        sent = Lockd.now
        begin
          return [node.locks.public_send(method, message, metadata: @metadata, deadline: till(wait, last)), sent]
        rescue GRPC::BadStatus => e
          reason = reason_of(e)
          raise Refused.new(e.details, reason) if FINAL.include?(reason)
          raise in_doubt ? OutcomeUnknown.new(e.details) : Refused.new(e.details, reason) unless repeated?(e)

          in_doubt ||= !UNDONE.include?(reason)
          leave(node)
          last = Lockd.now + timeout if wait.positive? && Lockd.now - sent > ATTEMPT # it had been waiting for its lock
          raise (in_doubt ? OutcomeUnknown : Unavailable), "#{node.address}: #{e.details}" if Lockd.now >= last

          rest(attempt)
        end
      end
    end

    private

    # Finds a node that responds and knows a leader, and reads the cluster clock from it.
    def reach(last, in_doubt = false)
      (1..).each do |tries|
        node, clock = @guard.synchronize { [@nodes[@place], @clock] }
        return [node, clock[0]] if clock && Lockd.now - clock[1] < CLOCK_FRESH

        begin
          answer = node.cluster.status(V1::StatusRequest.new, metadata: @metadata, deadline: till(0, last))
          if answer.leader_id.positive?
            @guard.synchronize { @clock = [answer.clock_ms, Lockd.now] if @nodes[@place].equal?(node) }
            return [node, answer.clock_ms]
          end
          said = 'it knows no leader'
        rescue GRPC::BadStatus => e
          raise Refused.new(e.details, reason_of(e)) unless repeated?(e)

          said = e.details
        end
        leave(node)
        raise (in_doubt ? OutcomeUnknown : Unavailable), "#{node.address}: #{said}" if Lockd.now >= last

        rest(tries)
      end
    end

    # Pauses after all nodes have been tried.
    def rest(tries)
      sleep(0.1 + (0.2 * rand)) if (tries % @nodes.size).zero?
    end

    # Returns one attempt's share of the remaining time, so that a hung node leaves time to try another.
    def till(wait, last)
      return nil if wait == Float::INFINITY

      Time.now + (wait.positive? ? wait + ATTEMPT : ((last - Lockd.now) / 2).clamp(0.1, ATTEMPT))
    end

    # Switches to the next node, unless another call has already done so.
    def leave(node)
      @guard.synchronize do
        next unless @nodes[@place].equal?(node)

        @clock = nil
        @place = (@place + 1) % @nodes.size
      end
    end

    def repeated?(error)
      REPEATED.any? { |kind| error.is_a?(kind) }
    end

    def reason_of(error)
      error.metadata['lockd-reason'] || ''
    end
  end
end
