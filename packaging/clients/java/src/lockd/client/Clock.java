package lockd.client;

/** The clock on which leases are counted down, in milliseconds. */
final class Clock {
    private static final double RATE_BOUND = 0.01; // by how much the rates of two clocks may differ
    private static final long MARGIN = 50;

    private static long steady = System.nanoTime();
    private static long wall = System.currentTimeMillis();
    private static double value;

    private Clock() {}

    /**
     * Advances by whichever clock has advanced further. The monotonic clock may stop while the machine sleeps, and the
     * wall clock may be set back. A wall clock that is set forward ends leases early, never late.
     */
    static synchronized long now() {
        long steadyNow = System.nanoTime();
        long wallNow = System.currentTimeMillis();
        value += Math.max(0, Math.max((steadyNow - steady) / 1e6, wallNow - wall));
        steady = steadyNow;
        wall = wallNow;
        return (long) value;
    }

    /** Returns the earliest time at which a lease can expire, given when its request was sent. */
    static long deadline(long sent, long left, long waited) {
        long span = left + waited;
        return sent + span - (long) Math.ceil(2 * RATE_BOUND * span) - MARGIN;
    }
}
