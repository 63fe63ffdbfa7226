package lockd.client;

/** A caller's wait for a lock, which can take several requests. Times are in milliseconds. */
final class Wait {
    static final long FOREVER = Long.MAX_VALUE / 2; // This leaves room to add to it.

    private final boolean isLimited;
    private final long end;
    private boolean wasQueued;

    Wait(long limit) {
        isLimited = limit < FOREVER;
        end = Clock.now() + limit;
    }

    /** Returns the wait of a call that does not wait for a lock. */
    static Wait none() {
        return new Wait(0);
    }

    /** Returns the time until the wait ends. */
    long left() {
        return left(0);
    }

    /** Returns the time until `grace` after the wait ends. */
    long left(long grace) {
        return Math.max(0, end + grace - Clock.now());
    }

    /** Records that a node has queued one of the requests. */
    void onQueued() {
        wasQueued = true;
    }

    /**
     * Returns how much longer a failed call may be retried for the sake of the wait. A client that has never reached a
     * node may have wrong addresses, and a caller that set no limit may not expect to hang if the cluster is already
     * down.
     */
    long retryTime(boolean hasConnected) {
        return wasQueued || (isLimited && hasConnected) ? left() : 0;
    }

    /** Returns whether a request was withdrawn, or its id has expired during a long outage. */
    boolean needsNewRequest(String reason) {
        return reason.equals("WITHDRAWN") || (reason.equals("TOO_OLD") && left() > 0);
    }
}
