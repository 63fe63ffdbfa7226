# frozen_string_literal: true

module Lockd
  class Error < StandardError; end

  # The lock was not granted within the wait.
  class LockTimeout < Error; end

  # The lock was lost before it was released, so someone else may hold it.
  class LockLost < Error; end

  # No node responded, or none could reach a leader. The call had no effect.
  class Unavailable < Error; end

  # The call may or may not have taken effect. Any lock that it acquired is released, or expires with its lease.
  class OutcomeUnknown < Error; end

  # A node rejected the call, so it had no effect. `reason` is a name such as PERMISSION_DENIED.
  class Refused < Error
    attr_reader :reason

    def initialize(message, reason)
      super(message)
      @reason = reason
    end
  end
end
