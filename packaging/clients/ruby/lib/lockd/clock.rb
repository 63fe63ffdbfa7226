# frozen_string_literal: true

# These functions time leases and background work.
module Lockd
  RATE_BOUND = 0.01 # The rates of two clocks may differ by this fraction.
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

  # Returns a random factor from 0.5 to 1.
  def self.jitter
    rand(0.5..1.0)
  end

  # Runs the block in a new thread. A thread that inherited deferred interrupts would keep the process from exiting.
  def self.background(&work)
    Thread.new { Thread.handle_interrupt(Object => :immediate) { work.call } }
  end

  # Defers Timeout, Thread#kill and the exit of the process until the block has ended. The block must not create a gRPC
  # channel, because the threads that gRPC starts would inherit the deferral.
  def self.uninterrupted(&work)
    Thread.handle_interrupt(Object => :never, &work)
  end
end
