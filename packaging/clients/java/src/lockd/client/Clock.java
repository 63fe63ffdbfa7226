package lockd.client;

import java.util.concurrent.ThreadLocalRandom;

/** The clock on which leases are counted down, in milliseconds. */
final class Clock {
    private static final double RATE_BOUND = 0.01; // The rates of two clocks may differ by this fraction.
    private static final long MARGIN = 50;
    private static final long WALL_TICK = 20; // The wall clock may lag by this much without having been set back.
    private static final long STARTED = System.nanoTime();

    private static double offset = System.currentTimeMillis() - monotonic(); // how far the wall clock is ahead
    private static double slept; // the sum of all increases of offset

    private Clock() {}

    /**
     * Returns the monotonic clock plus the time that the machine has slept, which shows as a jump of the wall clock. A
     * wall clock that is set forward ends leases early, and one that is set back has no effect.
     */
    static synchronized long now() {
        // The wall clock is read between two monotonic readings, so that a paused thread does not see a jump.
        double before = monotonic();
        long wall = System.currentTimeMillis();
        double after = monotonic();
        if (wall - after > offset) {
            slept += wall - after - offset;
            offset = wall - after;
        } else if (wall - before < offset - WALL_TICK) {
            offset = wall - after;
        }
        return (long) (after + slept);
    }

    /** Returns the earliest time at which a lease can expire, given when its request was sent. */
    static long deadline(long sent, long left, long waited) {
        long span = left + waited;
        return sent + span - (long) Math.ceil(2 * RATE_BOUND * span) - MARGIN;
    }

    static long clamp(long value, long least, long most) {
        return Math.max(least, Math.min(value, most));
    }

    /** Returns a random factor from 0.5 to 1. */
    static double jitter() {
        return ThreadLocalRandom.current().nextDouble(0.5, 1);
    }

    private static double monotonic() {
        return (System.nanoTime() - STARTED) / 1e6;
    }
}
