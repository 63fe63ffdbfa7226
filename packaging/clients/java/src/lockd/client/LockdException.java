package lockd.client;

/** The base class of the client's errors. */
public class LockdException extends Exception {
    private static final long serialVersionUID = 1;

    /** The error's reason, such as PERMISSION_DENIED. Empty if no node gave one. */
    public final String reason;

    private String context;

    LockdException(String message, String reason) {
        super(message);
        this.reason = reason;
    }

    @Override
    public String getMessage() {
        return context == null ? super.getMessage() : context + ": " + super.getMessage();
    }

    /** Begins the message with a description of what has failed. */
    void setContext(String context) {
        this.context = context;
    }

    /** The lock was not granted within the wait. */
    public static final class Timeout extends LockdException {
        private static final long serialVersionUID = 1;

        Timeout(String message) {
            super(message, "");
        }
    }

    /** The lock was lost before it was released, so someone else may hold it. */
    public static final class Lost extends LockdException {
        private static final long serialVersionUID = 1;

        Lost(String name) {
            super(name + " was lost: somebody else may have it", "");
        }
    }

    /** No node responded, or none could reach a leader. The call had no effect. */
    public static final class Unavailable extends LockdException {
        private static final long serialVersionUID = 1;

        Unavailable(String message) {
            super(message, "");
        }
    }

    /** The call may or may not have taken effect. Any lock that it acquired is released, or expires with its lease. */
    public static final class OutcomeUnknown extends LockdException {
        private static final long serialVersionUID = 1;

        OutcomeUnknown(String message) {
            super(message, "");
        }
    }
}
