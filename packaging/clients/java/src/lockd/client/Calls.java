package lockd.client;

import io.grpc.ManagedChannel;
import io.grpc.ManagedChannelBuilder;
import io.grpc.Metadata;
import io.grpc.Status;
import io.grpc.StatusRuntimeException;
import io.grpc.stub.MetadataUtils;
import java.util.ArrayList;
import java.util.EnumSet;
import java.util.List;
import java.util.Set;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.TimeUnit;
import lockd.v1.ClusterServiceGrpc;
import lockd.v1.LockServiceGrpc;
import lockd.v1.LockServiceGrpc.LockServiceBlockingStub;
import lockd.v1.Lockd.StatusRequest;
import lockd.v1.Lockd.StatusResponse;

/**
 * Sends calls to whichever node responds. Retries have the same request id, so a call takes effect only once. Times are
 * in milliseconds.
 */
final class Calls {
    static final long FOR_EVER = Long.MAX_VALUE;
    private static final long ATTEMPT = 2500; // that a node has for an answer, at most
    private static final long CLOCK_FRESH = 60_000;

    /** These reasons mean that nothing changed, and that the call can be retried on another node. */
    private static final Set<String> UNDONE = Set.of("NO_LEADER", "STOPPING", "RECONNECT");
    /** These reasons mean that nothing is held under this request id, whatever happened to earlier attempts. */
    private static final Set<String> FINAL =
            Set.of("TOO_OLD", "ANSWERED", "WITHDRAWN", "CANCELLED", "INVALID_ARGUMENT", "ID_REUSED");
    private static final Set<Status.Code> REPEATED = EnumSet.of(
            Status.Code.UNAVAILABLE, Status.Code.DEADLINE_EXCEEDED, Status.Code.CANCELLED, Status.Code.ABORTED);
    private static final Metadata.Key<String> REASON = key("lockd-reason");

    interface Ask<T> {
        T of(LockServiceBlockingStub locks, int attempt);
    }

    /** A response, and the time at which the successful attempt was sent. */
    static final class Answer<T> {
        final T message;
        final long sent;

        Answer(T message, long sent) {
            this.message = message;
            this.sent = sent;
        }
    }

    private static final class Node {
        final String address;
        final ManagedChannel channel;

        Node(String address, ManagedChannel channel) {
            this.address = address;
            this.channel = channel;
        }
    }

    private final List<Node> nodes = new ArrayList<>();
    private final Metadata metadata = new Metadata();
    private final long timeout;
    private int place;
    private long clock = -1; // the cluster's, while the present node answers
    private long seen;

    Calls(List<String> endpoints, String token, boolean tls, long timeout) {
        for (String address : endpoints) {
            ManagedChannelBuilder<?> builder = ManagedChannelBuilder.forTarget(address)
                    .keepAliveTime(10, TimeUnit.SECONDS)
                    .keepAliveTimeout(5, TimeUnit.SECONDS);
            nodes.add(new Node(address, (tls ? builder.useTransportSecurity() : builder.usePlaintext()).build()));
        }
        if (token != null) {
            metadata.put(key("authorization"), "Bearer " + token);
        }
        this.timeout = timeout;
    }

    long timeout() {
        return timeout;
    }

    /** Returns the cluster clock, as reported by a node that responds. */
    long clock() throws LockdException {
        reach(Clock.now() + timeout, false);
        synchronized (this) {
            return clock;
        }
    }

    <T> Answer<T> call(Ask<T> ask) throws LockdException {
        return call(ask, 0, timeout);
    }

    /** Retries a call until it gets a response. The call may spend up to `wait` waiting for a lock. */
    <T> Answer<T> call(Ask<T> ask, long wait, long timeout) throws LockdException {
        long end = Clock.now() + timeout;
        boolean inDoubt = false;
        for (int attempt = 1; ; attempt++) {
            Node node = reach(end, inDoubt);
            LockServiceBlockingStub locks = LockServiceGrpc.newBlockingStub(node.channel)
                    .withInterceptors(MetadataUtils.newAttachHeadersInterceptor(metadata));
            long sent = Clock.now();
            if (wait != FOR_EVER) {
                long within = wait > 0 ? wait + ATTEMPT : share(end);
                locks = locks.withDeadlineAfter(within, TimeUnit.MILLISECONDS);
            }
            try {
                return new Answer<>(ask.of(locks, attempt), sent);
            } catch (StatusRuntimeException error) {
                String reason = reasonOf(error);
                if (FINAL.contains(reason)) {
                    throw refusal(error);
                }
                if (!REPEATED.contains(error.getStatus().getCode())) {
                    throw inDoubt ? new LockdException.OutcomeUnknown(error.getMessage()) : refusal(error);
                }
                inDoubt |= !UNDONE.contains(reason);
                if (Thread.currentThread().isInterrupted()) {
                    throw failure(inDoubt, "the thread was interrupted");
                }
                leave(node);
                if (wait > 0 && Clock.now() - sent > ATTEMPT) {
                    end = Clock.now() + timeout; // it had been waiting for its lock
                }
                if (Clock.now() >= end) {
                    throw failure(inDoubt, node.address + ": " + error.getMessage());
                }
                rest(attempt, inDoubt);
            }
        }
    }

    void close() {
        nodes.forEach(node -> node.channel.shutdownNow());
    }

    /** Finds a node that responds and knows a leader. */
    private Node reach(long end, boolean inDoubt) throws LockdException {
        for (int tries = 1; ; tries++) {
            Node node;
            synchronized (this) {
                node = nodes.get(place);
                if (clock >= 0 && Clock.now() - seen < CLOCK_FRESH) {
                    return node;
                }
            }
            String said = "it knows no leader";
            try {
                StatusResponse status = ClusterServiceGrpc.newBlockingStub(node.channel)
                        .withInterceptors(MetadataUtils.newAttachHeadersInterceptor(metadata))
                        .withDeadlineAfter(share(end), TimeUnit.MILLISECONDS)
                        .status(StatusRequest.getDefaultInstance());
                if (status.getLeaderId() != 0) {
                    synchronized (this) {
                        if (nodes.get(place) == node) {
                            clock = status.getClockMs();
                            seen = Clock.now();
                        }
                    }
                    continue;
                }
            } catch (StatusRuntimeException error) {
                if (!REPEATED.contains(error.getStatus().getCode())) {
                    throw refusal(error);
                }
                said = error.getMessage();
            }
            leave(node);
            if (Clock.now() >= end) {
                throw failure(inDoubt, node.address + ": " + said);
            }
            rest(tries, inDoubt);
        }
    }

    /** Returns one attempt's share of the remaining time, so that a hung node leaves time to try another. */
    private static long share(long end) {
        return Math.min(ATTEMPT, Math.max(100, (end - Clock.now()) / 2));
    }

    /** Pauses after all nodes have been tried. */
    private void rest(int tries, boolean inDoubt) throws LockdException {
        if (tries % nodes.size() != 0) {
            return;
        }
        try {
            Thread.sleep(100 + ThreadLocalRandom.current().nextInt(200));
        } catch (InterruptedException interrupted) {
            Thread.currentThread().interrupt();
            throw failure(inDoubt, "the thread was interrupted");
        }
    }

    /** Switches to the next node, unless another call has already done so. */
    private synchronized void leave(Node node) {
        if (nodes.get(place) == node) {
            place = (place + 1) % nodes.size();
            clock = -1;
        }
    }

    private static LockdException failure(boolean inDoubt, String message) {
        return inDoubt ? new LockdException.OutcomeUnknown(message) : new LockdException.Unavailable(message);
    }

    private static LockdException refusal(StatusRuntimeException error) {
        return new LockdException(error.getMessage(), reasonOf(error));
    }

    private static String reasonOf(StatusRuntimeException error) {
        String reason = error.getTrailers() == null ? null : error.getTrailers().get(REASON);
        return reason == null ? "" : reason;
    }

    private static Metadata.Key<String> key(String name) {
        return Metadata.Key.of(name, Metadata.ASCII_STRING_MARSHALLER);
    }
}
