package lockd.client;

import com.google.protobuf.ByteString;
import java.security.SecureRandom;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.ScheduledThreadPoolExecutor;
import java.util.stream.Collectors;
import lockd.v1.Lockd.CancelRequest;
import lockd.v1.Lockd.LockRequest;
import lockd.v1.Lockd.LockResponse;
import lockd.v1.Lockd.Outcome;
import lockd.v1.Lockd.RequestId;

/** A thread-safe client for lockd, a Raft-replicated lock service. It renews locks in the background. */
public final class LockdClient implements AutoCloseable {
    private static final long NOT_AFTER = 240_000; // milliseconds for which a new request id is accepted
    private static final int TRIES = 3; // of a request that was lost on its way
    private static final long UNDO_WITHIN = 300_000;

    final Calls calls;
    /** Checks the locks' deadlines. Its tasks must never block. */
    final ScheduledThreadPoolExecutor watch = new ScheduledThreadPoolExecutor(1, LockdClient::thread);
    final ExecutorService background = Executors.newCachedThreadPool(LockdClient::thread);
    private final SecureRandom random = new SecureRandom();

    /** Creates a client for the given nodes (HOST:PORT). The access token is null if authentication is off. */
    public LockdClient(List<String> endpoints, String token, boolean tls, Duration timeout) {
        calls = new Calls(endpoints, token, tls, timeout.toMillis());
        watch.setRemoveOnCancelPolicy(true);
    }

    public LockdClient(String... endpoints) {
        this(List.of(endpoints), null, false, Duration.ofSeconds(10));
    }

    /** Waits until the lock is granted or the thread is interrupted. The lock expires `ttl` after its last renewal. */
    public Lock lock(String name, Duration ttl) throws LockdException {
        return acquire(name, ttl, Calls.FOR_EVER);
    }

    /** Waits for the lock for at most `wait`, and then throws LockdException.Timeout. */
    public Lock lock(String name, Duration ttl, Duration wait) throws LockdException {
        return acquire(name, ttl, wait.toMillis());
    }

    /** Stops all renewals. Locks that were not released expire with their leases. */
    @Override
    public void close() {
        watch.shutdownNow();
        background.shutdownNow();
        calls.close();
    }

    private static Thread thread(Runnable work) {
        Thread thread = new Thread(work, "lockd");
        thread.setDaemon(true);
        return thread;
    }

    /** Returns a new request id, which makes a request take effect only once, however often it is sent. */
    RequestId request() throws LockdException {
        byte[] id = new byte[16];
        random.nextBytes(id);
        return RequestId.newBuilder().setId(ByteString.copyFrom(id)).setNotAfterMs(calls.clock() + NOT_AFTER).build();
    }

    private Lock acquire(String name, Duration ttl, long wait) throws LockdException {
        long end = wait == Calls.FOR_EVER ? Calls.FOR_EVER : Clock.now() + wait;
        for (int tries = 1; ; tries++) {
            long left = end == Calls.FOR_EVER ? end : Math.max(0, end - Clock.now());
            Lock lock = ask(name, ttl, left);
            if (lock != null) {
                return lock;
            }
            if (tries >= TRIES && Clock.now() >= end) {
                throw new LockdException.Lost(name);
            }
        }
    }

    /** Returns null if the request was withdrawn or its lease has already expired, so that a new one is needed. */
    private Lock ask(String name, Duration ttl, long wait) throws LockdException {
        LockRequest.Builder message = LockRequest.newBuilder()
                .setName(name)
                .setTtlMs(ttl.toMillis())
                .setWaitMs(wait == Calls.FOR_EVER ? -1 : wait)
                .setRequest(request());
        Calls.Answer<LockResponse> answer;
        try {
            answer = calls.call((locks, attempt) -> locks.lock(message.setAttempt(attempt).build()), wait, calls.timeout());
        } catch (LockdException.OutcomeUnknown unknown) {
            undo(message.getRequest());
            throw unknown;
        } catch (LockdException refused) {
            if (refused.reason.equals("WITHDRAWN")) {
                return null;
            }
            throw refused;
        }
        LockResponse said = answer.message;
        if (said.getOutcome() == Outcome.LOST) {
            return null;
        }
        if (!said.getAcquired()) {
            throw new LockdException.Timeout(name + " is held by "
                    + said.getHoldersList().stream().map(holder -> holder.getOwner()).collect(Collectors.joining(", ")));
        }
        long until = Clock.deadline(answer.sent, said.getLeaseRemainingMs(), said.getWaitedMs());
        if (Clock.now() >= until) {
            undo(message.getRequest());
            return null;
        }
        return new Lock(this, name, said.getToken(), ttl.toMillis(), answer.sent, until);
    }

    /** Cancels the request in the background. If that fails, any lock that it acquired expires with its lease. */
    private void undo(RequestId request) {
        CancelRequest cancel = CancelRequest.newBuilder().setRequest(request).build();
        background.submit(() -> calls.call((locks, attempt) -> locks.cancel(cancel), 0, UNDO_WITHIN));
    }
}
