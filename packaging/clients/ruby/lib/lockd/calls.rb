# frozen_string_literal: true

require 'securerandom'
require 'lockd/clock'
require 'lockd/cluster'
require 'lockd/errors'
require 'lockd/releases'
require 'lockd/stream'
require 'lockd/wait'

module Lockd
  # Sends calls to whichever node responds. Retries have the same request id, so a call takes effect only once.
  class Calls
    ATTEMPT = 2.5 # A node may be silent for this many seconds. Each retry allows this much more.
    MIN_PAUSE = 0.1
    MAX_PAUSE = 5
    STABLE_AFTER = 10 # A stream that lasts this many seconds resets the back-off.
    NOT_AFTER_MS = 240_000 # A new request id is accepted for this long.

    attr_reader :closed, :releases, :timeout

    def initialize(endpoints, token, credentials, timeout)
      @endpoints = endpoints.shuffle # This spreads clients over the nodes.
      @own_cluster = Cluster.new(endpoints)
      @credentials = credentials || :this_channel_is_insecure
      @metadata = token ? { 'authorization' => "Bearer #{token.strip}" } : {}
      @timeout = timeout
      @failures = 0 # the number of streams in a row that ended before the current one
      @has_connected = false # whether a node has been ready at some time
      @releases = Releases.new
      @guard = Mutex.new
    end

    # Returns a new request id.
    def request(**options)
      clock = @stream&.clock || call(:status, V1::StatusRequest.new, **options).first.clock_ms
      V1::RequestId.new(id: SecureRandom.bytes(16), not_after_ms: clock + NOT_AFTER_MS)
    end

    # Returns the response, the time at which the successful attempt was sent, and the node's cluster ID. A call that
    # is part of a `wait` can outlast its timeout. A call with a fencing token names the `cluster` that issued it. In
    # another cluster, the same number may be someone else's, so the call is not sent and the response is nil.
    def call(kind, message, wait: Wait.new(0), timeout: @timeout, cluster: '')
      requested = wait.left
      last = Lockd.now + timeout
      in_doubt = false
      attempt = 0
      ATTEMPT.step(by: ATTEMPT) do |allowed|
        was_queued = false
        stream = connect(last)
        stream.await_ready(((last - Lockd.now) / 2).clamp(MIN_PAUSE, allowed))
        patience = ((last - Lockd.now) / 2).clamp(MIN_PAUSE, [allowed, 3 * stream.round_trip].max)
        @has_connected = true
        return [nil, Lockd.now] unless cluster.empty? || stream.clusters.include?(cluster)

        message = message.dup.tap { |copy| copy.attempt = attempt += 1 } if kind == :lock
        sent = Lockd.now
        result = stream.exchange(V1::Operation.new(kind => message), patience, last, requested) do
          was_queued = true
          wait.on_queued
        end
        return [result[kind.to_s], sent, stream.clusters.first]
      rescue Failure => e
        return [nil, Lockd.now] if e.reason == Cluster::MISMATCH && !cluster.empty?

        # Moving the end by one timeout at a time keeps the pauses and the attempts short.
        retry_time = was_queued ? wait.left(timeout) : wait.retry_time(@has_connected)
        last = [last, Lockd.now + [timeout, retry_time].min].max
        in_doubt ||= e.in_doubt && kind != :status
        raise Refused.new(e.message, e.reason) if Failure::FINAL.include?(e.reason) || !(e.can_retry || in_doubt)
        next if e.can_retry && !@closed && Lockd.now < last

        raise (in_doubt ? OutcomeUnknown : Unavailable), [stream&.address, e.message].compact.join(': ')
      end
    end

    def close
      @releases.await
      @guard.synchronize { @closed = true }
      @stream&.close(Failure.new('the client is closed'))
    end

    private

    # Returns the current stream, or opens one to the next node after the back-off.
    def connect(last)
      loop do
        stream, pause = @guard.synchronize { stream_or_pause(last) }
        return stream if pause.nil? || Lockd.now >= last

        sleep([pause, MIN_PAUSE].min) # Short steps notice a closed client.
      end
    end

    # Returns the stream to use, or an ended stream and the time to wait before it is replaced. There is a pause
    # whenever all nodes have failed. It doubles each time, but is at most a quarter of the time that is left until
    # `last`. All calls share the pause, so the rate of new connections does not grow with the number of locks.
    def stream_or_pause(last)
      raise Failure, 'the client is closed' if @closed

      if @stream
        return [@stream] unless (ended_at = @stream.ended_at)

        failures = ended_at - @stream.opened > STABLE_AFTER ? 1 : @failures + 1
        rounds, rest = failures.divmod(@endpoints.size)
        back_off = [MIN_PAUSE * (2.0**rounds), MAX_PAUSE].min
        left = ended_at + (@jitter * ((last - ended_at) / 4).clamp(MIN_PAUSE, back_off)) - Lockd.now
        return [@stream, left] if rest.zero? && left.positive?

        @failures = failures
      end
      @jitter = Lockd.jitter
      [@stream = Stream.new(@endpoints.rotate!.first, @credentials, @metadata, @own_cluster)]
    end
  end
end
