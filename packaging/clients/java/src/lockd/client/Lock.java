package lockd.client;

import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.ScheduledFuture;
import java.util.concurrent.TimeUnit;
import lockd.v1.Lockd.Outcome;
import lockd.v1.Lockd.RenewRequest;
import lockd.v1.Lockd.RenewResponse;
import lockd.v1.Lockd.UnlockRequest;
import lockd.v1.Lockd.UnlockResponse;

/** A granted lock. Rely on it only while isHeld() returns true. */
public final class Lock implements AutoCloseable {
    private static final long LOOK_EVERY = 50; // milliseconds

    public final String name;
    /** The fencing token, which is greater than that of every earlier grant. */
    public final long token;

    private final LockdClient client;
    private final long ttl;
    private final List<Runnable> listeners = new ArrayList<>();
    private final ScheduledFuture<?> tending;
    private long until;
    private long renewAt;
    private boolean isOver;
    private boolean isLost;

    Lock(LockdClient client, String name, long token, long ttl, long sent, long until) {
        this.client = client;
        this.name = name;
        this.token = token;
        this.ttl = ttl;
        this.until = until;
        renewAt = sent + ttl / 3;
        tending = client.watch.scheduleAtFixedRate(this::tend, 0, LOOK_EVERY, TimeUnit.MILLISECONDS);
    }

    /**
     * Returns whether the lock is still held. It checks the clock, so it is correct even after the process was paused.
     */
    public boolean isHeld() {
        synchronized (this) {
            if (isOver || Clock.now() < until) {
                return !isOver;
            }
        }
        lose();
        return false;
    }

    /** Throws LockdException.Lost unless the lock is held. */
    public void check() throws LockdException {
        if (!isHeld()) {
            throw new LockdException.Lost(name);
        }
    }

    /**
     * Runs the callback in a new thread when the lock is lost, before anyone else can acquire it, or immediately if it
     * is already lost.
     */
    public void onLost(Runnable listener) {
        synchronized (this) {
            listeners.add(listener);
            if (!isLost) {
                return;
            }
        }
        client.background.execute(listener);
    }

    /** Releases the lock. Throws LockdException.Lost if it had already been lost. */
    @Override
    public void close() throws LockdException {
        check();
        end();
        UnlockRequest unlock =
                UnlockRequest.newBuilder().setToken(token).setName(name).setRequest(client.request()).build();
        UnlockResponse said = client.calls.call((locks, attempt) -> locks.unlock(unlock)).message;
        if (!said.getReleased()) {
            throw new LockdException.Lost(name);
        }
    }

    private synchronized void end() {
        isOver = true;
        tending.cancel(false);
    }

    private void lose() {
        List<Runnable> told;
        synchronized (this) {
            if (isOver) {
                return;
            }
            end();
            isLost = true;
            told = new ArrayList<>(listeners);
        }
        told.forEach(client.background::execute);
    }

    private void tend() {
        if (!isHeld()) {
            return;
        }
        synchronized (this) {
            if (Clock.now() < renewAt) {
                return;
            }
            renewAt = Long.MAX_VALUE; // until this renewal has ended
        }
        client.background.execute(this::renew);
    }

    /** Checks the deadline before it accepts a response, so that a late renewal cannot revive a lost lock. */
    private void renew() {
        RenewRequest renewal = RenewRequest.newBuilder().setToken(token).setTtlMs(ttl).build();
        long next;
        try {
            long left;
            synchronized (this) {
                left = Math.max(0, until - Clock.now());
            }
            Calls.Answer<RenewResponse> answer = client.calls.call((locks, attempt) -> locks.renew(renewal), 0, left);
            if (!isHeld()) {
                return;
            }
            if (answer.message.getOutcome() != Outcome.RENEWED) {
                lose();
                return;
            }
            next = answer.sent + ttl / 3;
            synchronized (this) {
                until = Math.max(until, Clock.deadline(answer.sent, answer.message.getLeaseRemainingMs(), 0));
            }
        } catch (LockdException failed) {
            next = Clock.now() + ttl / 10; // the deadline tells if none succeeds
        }
        synchronized (this) {
            renewAt = next;
        }
    }
}
