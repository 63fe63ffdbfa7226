package lockd.client;

import java.util.HashMap;
import java.util.Map;

/** Tracks the releases and cancellations that are under way, so that closing the client can wait for them. */
final class Releases {
    private final Map<Object, Long> deadlines = new HashMap<>();

    /** Records a release that may delay await() for `limit` milliseconds. */
    synchronized void begin(Object release, long limit) {
        deadlines.put(release, Clock.now() + limit);
    }

    synchronized void end(Object release) {
        deadlines.remove(release);
        notifyAll();
    }

    /** Waits for the releases that have begun so far, even if the thread is interrupted. */
    synchronized void await() {
        boolean wasInterrupted = false;
        for (Map.Entry<Object, Long> begun : Map.copyOf(deadlines).entrySet()) {
            while (deadlines.containsKey(begun.getKey()) && Clock.now() < begun.getValue()) {
                try {
                    wait(Math.max(1, begun.getValue() - Clock.now()));
                } catch (InterruptedException interrupted) {
                    wasInterrupted = true;
                }
            }
        }
        if (wasInterrupted) {
            Thread.currentThread().interrupt();
        }
    }
}
