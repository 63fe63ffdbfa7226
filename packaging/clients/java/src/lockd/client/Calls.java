package lockd.client;

import com.google.protobuf.ByteString;
import io.grpc.ChannelCredentials;
import io.grpc.Context;
import io.grpc.Grpc;
import java.security.SecureRandom;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.concurrent.Executor;
import java.util.concurrent.atomic.AtomicBoolean;
import lockd.v1.Lockd.Operation;
import lockd.v1.Lockd.RequestId;
import lockd.v1.Lockd.Result;

/**
 * Sends calls to whichever node responds. Retries have the same request id, so a call takes effect only once. Times are
 * in milliseconds.
 */
final class Calls {
    private static final long ATTEMPT = 2500; // A node may be silent for this long. Each retry allows this much more.
    private static final long MIN_PAUSE = 100;
    private static final long MAX_PAUSE = 5000;
    private static final long STABLE_AFTER = 10_000; // A stream that lasts this long resets the back-off.
    private static final long NOT_AFTER = 240_000; // A new request id is accepted for this long.

    /** A result, the time at which the successful attempt was sent, and the node's cluster ID. */
    static final class Answer {
        final Result result;
        final long sent;
        final String cluster;

        Answer(Result result, long sent, String cluster) {
            this.result = result;
            this.sent = sent;
            this.cluster = cluster;
        }
    }

    final long timeout;

    private final List<String> endpoints;
    private final Cluster own;
    private final ChannelCredentials credentials;
    private final String token;
    private final Executor writer;
    private final SecureRandom random = new SecureRandom();
    private volatile Stream stream;
    private volatile boolean isClosed;
    private volatile boolean hasConnected; // whether a node has been ready at some time
    private int failures; // the number of streams in a row that ended before the current one
    private double jitter; // scales the pause after the current stream

    Calls(List<String> endpoints, ChannelCredentials credentials, String token, long timeout, Executor writer) {
        // This throws now, rather than during a failover, if gRPC cannot use an address or the credentials.
        endpoints.forEach(address -> Grpc.newChannelBuilder(address, credentials).build().shutdownNow());
        this.endpoints = new ArrayList<>(endpoints);
        Collections.shuffle(this.endpoints); // This spreads clients over the nodes.
        this.own = new Cluster(endpoints);
        this.credentials = credentials;
        this.token = token;
        this.timeout = timeout;
        this.writer = writer;
    }

    /** Returns a new request id. */
    RequestId request(Wait wait) throws LockdException {
        long clock = stream == null ? -1 : stream.clock();
        if (clock < 0) {
            clock = call(Stream.STATUS.toBuilder(), wait, timeout).result.getStatus().getClockMs();
        }
        byte[] id = new byte[16];
        random.nextBytes(id);
        return RequestId.newBuilder().setId(ByteString.copyFrom(id)).setNotAfterMs(clock + NOT_AFTER).build();
    }

    /** Retries a call until it gets a result. A call that is part of a wait can outlast its timeout. */
    Answer call(Operation.Builder operation, Wait wait, long timeout) throws LockdException {
        return callIn("", operation, wait, timeout);
    }

    /**
     * Makes a call with a fencing token that the given cluster issued. In another cluster, the same number may be
     * someone else's, so the call is not sent and its result is empty, as for a lock that is not held.
     */
    Answer callIn(String cluster, Operation.Builder operation, Wait wait, long timeout) throws LockdException {
        long requested = wait.left();
        long end = Clock.now() + timeout;
        boolean isInDoubt = false;
        for (long allowed = ATTEMPT; ; allowed += ATTEMPT) {
            AtomicBoolean wasQueued = new AtomicBoolean();
            Stream current = null;
            try {
                current = connect(end);
                current.awaitReady(Clock.clamp((end - Clock.now()) / 2, MIN_PAUSE, allowed));
                long longest = Math.max(allowed, 3 * current.roundTrip());
                long patience = Clock.clamp((end - Clock.now()) / 2, MIN_PAUSE, longest);
                hasConnected = true;
                if (!current.serves(cluster)) {
                    return new Answer(Result.getDefaultInstance(), Clock.now(), current.cluster());
                }
                if (operation.hasLock()) {
                    operation.getLockBuilder().setAttempt(operation.getLock().getAttempt() + 1);
                }
                long sent = Clock.now();
                Result result = current.exchange(operation, patience, end, requested, () -> {
                    wasQueued.set(true);
                    wait.onQueued();
                });
                return new Answer(result, sent, current.cluster());
            } catch (Failure failure) {
                if (failure.reason.equals(Cluster.MISMATCH) && !cluster.isEmpty()) {
                    return new Answer(Result.getDefaultInstance(), Clock.now(), "");
                }
                // Moving the end by one timeout at a time keeps the pauses and the attempts short.
                long retryTime = wasQueued.get() ? wait.left(timeout) : wait.retryTime(hasConnected);
                end = Math.max(end, Clock.now() + Math.min(timeout, retryTime));
                isInDoubt |= failure.isInDoubt && !operation.hasStatus();
                if (Failure.FINAL.contains(failure.reason) || !(failure.canRetry || isInDoubt)) {
                    throw new LockdException(failure.getMessage(), failure.reason);
                }
                if (!failure.canRetry || isClosed || Thread.currentThread().isInterrupted() || Clock.now() >= end) {
                    String text = (current == null ? "" : current.address + ": ") + failure.getMessage();
                    throw isInDoubt ? new LockdException.OutcomeUnknown(text) : new LockdException.Unavailable(text);
                }
            }
        }
    }

    boolean isClosed() {
        return isClosed;
    }

    synchronized void close() {
        isClosed = true;
        if (stream != null) {
            stream.end(new Failure("the client is closed", false));
        }
        notifyAll();
    }

    /**
     * Returns the current stream, or opens one to the next node. There is a pause whenever all nodes have failed. It
     * doubles each time, but is at most a quarter of the time that is left until `end`. All calls share the pause, so
     * the rate of new connections does not grow with the number of locks.
     */
    private synchronized Stream connect(long end) throws Failure {
        while (!isClosed) {
            if (stream == null) {
                return open();
            }
            long endedAt = stream.endedAt();
            if (endedAt < 0) {
                return stream;
            }
            int count = endedAt - stream.opened > STABLE_AFTER ? 1 : failures + 1;
            long backOff = Math.min(MIN_PAUSE << Math.min(count / endpoints.size(), 6), MAX_PAUSE);
            long left = endedAt + (long) (jitter * Clock.clamp((end - endedAt) / 4, MIN_PAUSE, backOff)) - Clock.now();
            if (count % endpoints.size() != 0 || left <= 0) {
                failures = count;
                return open();
            }
            if (Clock.now() >= end) {
                return stream;
            }
            try {
                wait(left);
            } catch (InterruptedException interrupted) {
                throw Stream.interrupted(false);
            }
        }
        throw new Failure("the client is closed", false);
    }

    private Stream open() {
        Collections.rotate(endpoints, 1);
        jitter = Clock.jitter();
        // The stream outlives this call, so it must not inherit the deadline of a gRPC request that the thread serves.
        Context.ROOT.run(() -> stream = new Stream(endpoints.get(0), credentials, token, writer, own));
        return stream;
    }
}
