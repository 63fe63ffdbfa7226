package lockd.client;

import io.grpc.CallOptions;
import io.grpc.ChannelCredentials;
import io.grpc.ClientCall;
import io.grpc.Grpc;
import io.grpc.ManagedChannel;
import io.grpc.Metadata;
import io.grpc.MethodDescriptor;
import io.grpc.Status;
import io.grpc.protobuf.ProtoUtils;
import java.util.ArrayDeque;
import java.util.HashMap;
import java.util.Map;
import java.util.Queue;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.Executor;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import lockd.v1.Lockd.Operation;
import lockd.v1.Lockd.Outcome;
import lockd.v1.Lockd.Result;
import lockd.v1.Lockd.StatusRequest;
import lockd.v1.Lockd.StatusResponse;
import lockd.v1.Lockd.StreamRequest;
import lockd.v1.Lockd.StreamResponse;

/** A connection to one node, with a Stream call that carries all operations. It is never reopened. */
final class Stream extends ClientCall.Listener<StreamResponse> {
    static final Operation STATUS = Operation.newBuilder().setStatus(StatusRequest.getDefaultInstance()).build();

    private static final int BATCH_BYTES = 12 * 1024; // Every node accepts messages of 16 KiB.
    private static final long CLOCK_FRESH = 60_000;
    /** A silent node is pinged after this share of the time for which it may be silent. */
    private static final double PING_AFTER = 0.6;
    /** Pending operations get this result when the stream ends. */
    private static final Result ENDED = Result.getDefaultInstance();
    private static final MethodDescriptor<StreamRequest, StreamResponse> METHOD = MethodDescriptor.newBuilder(
                    ProtoUtils.marshaller(StreamRequest.getDefaultInstance()),
                    ProtoUtils.marshaller(StreamResponse.getDefaultInstance()))
            .setType(MethodDescriptor.MethodType.BIDI_STREAMING)
            .setFullMethodName("lockd.v1.LockService/Stream")
            .build();

    final String address;
    final long opened = Clock.now();

    private final ManagedChannel channel;
    private final ClientCall<StreamRequest, StreamResponse> call;
    private final Executor writer;
    private final Cluster own;
    private final CountDownLatch handshake = new CountDownLatch(1);
    private final Map<Long, BlockingQueue<Result>> pending = new HashMap<>();
    private final Queue<Operation> outbox = new ArrayDeque<>();
    private long lastId;
    private long clock = -1;
    private long clockRead;
    private boolean isPinged = true;
    private long pingSent = opened;
    private volatile long roundTrip;
    private volatile long received; // the number of messages from the node
    private volatile long endedAt = -1;
    private volatile Failure cause;
    private volatile StatusResponse node; // This is set once the stream is ready.

    Stream(String address, ChannelCredentials credentials, String token, Executor writer, Cluster own) {
        this.address = address;
        this.own = own;
        this.writer = writer;
        channel = Grpc.newChannelBuilder(address, credentials)
                .keepAliveTime(10, TimeUnit.SECONDS)
                .keepAliveTimeout(5, TimeUnit.SECONDS)
                .build();
        call = channel.newCall(METHOD, CallOptions.DEFAULT);
        Metadata headers = new Metadata();
        if (token != null) {
            headers.put(Metadata.Key.of("authorization", Metadata.ASCII_STRING_MARSHALLER), "Bearer " + token.strip());
        }
        synchronized (this) {
            call.start(this, headers);
            call.request(1);
            call.sendMessage(StreamRequest.newBuilder().addOperations(STATUS).build());
        }
    }

    /** Returns when the stream ended, or -1 while it is open. */
    long endedAt() {
        return endedAt;
    }

    /** Returns how long the latest ping took, including the handshakes if it was the first. */
    long roundTrip() {
        return roundTrip;
    }

    /** Returns the cluster clock if the node has reported it recently, and otherwise -1. */
    synchronized long clock() {
        return cause == null && Clock.now() - clockRead < CLOCK_FRESH ? clock : -1;
    }

    /** Returns whether a node has a leader and a cluster ID, which a new cluster gets just after its first election. */
    static boolean isReady(StatusResponse status) {
        return status.getLeaderId() != 0 && !status.getClusterId().isEmpty();
    }

    /** Returns the ID of the node's cluster. */
    String cluster() {
        return node.getClusterId();
    }

    /** Returns whether the node is in the given cluster, or in one restored from it. An empty ID matches any node. */
    boolean serves(String cluster) {
        return cluster.isEmpty() || cluster.equals(cluster()) || node.getRestoredFromList().contains(cluster);
    }

    /** Waits until the node has reported a leader. */
    void awaitReady(long patience) throws Failure {
        try {
            if (!handshake.await(patience, TimeUnit.MILLISECONDS)) {
                end(new Failure("the node did not respond", false));
            }
        } catch (InterruptedException interrupted) {
            throw interrupted(false);
        }
        if (cause != null) {
            throw cause;
        }
    }

    /**
     * Sends an operation and returns its result. The stream is ended if the node sends nothing at all for `patience`,
     * despite a ping. A node that is merely slow has until `end`. If the request is queued, this runs `onQueued` and
     * waits `wait` longer.
     */
    Result exchange(Operation.Builder operation, long patience, long end, long wait, Runnable onQueued) throws Failure {
        long before = received;
        BlockingQueue<Result> results = send(operation);
        try {
            long untilPing = (long) (PING_AFTER * patience);
            long pause = untilPing;
            for (boolean isQueued = false, hasPinged = false; ; ) {
                Result result = results.poll(isQueued ? wait + patience : pause, TimeUnit.MILLISECONDS);
                long after = received;
                boolean isSilent = after == before;
                before = after;
                if (result == ENDED) {
                    throw new Failure(cause.getMessage(), true);
                } else if (result == null && (isQueued || isSilent && hasPinged)) {
                    end(new Failure("the node did not respond", false));
                } else if (result == null) {
                    if (Clock.now() >= end) {
                        throw new Failure("the call timed out", true);
                    }
                    if (isSilent) {
                        ping();
                    }
                    hasPinged = isSilent;
                    pause = isSilent ? patience - untilPing : Math.min(untilPing, end - Clock.now());
                } else if (result.getLock().getOutcome() == Outcome.QUEUED) {
                    isQueued = true;
                    onQueued.run();
                } else {
                    return checked(result);
                }
            }
        } catch (InterruptedException interrupted) {
            throw interrupted(true);
        } finally {
            synchronized (this) {
                pending.remove(operation.getId());
            }
        }
    }

    /** Closes the connection and fails the pending operations. */
    synchronized void end(Failure failure) {
        if (cause == null) {
            cause = failure;
            endedAt = Clock.now();
            channel.shutdownNow();
            handshake.countDown();
            pending.values().forEach(results -> results.add(ENDED));
        }
    }

    /** Restores the thread's interrupt flag, and returns the failure to report. */
    static Failure interrupted(boolean wasSent) {
        Thread.currentThread().interrupt();
        return new Failure("the thread was interrupted", wasSent);
    }

    @Override
    public synchronized void onMessage(StreamResponse response) {
        received++;
        for (Result result : response.getResultsList()) {
            if (result.getId() == STATUS.getId()) {
                Failure failure = Failure.in(result);
                if (failure == null) {
                    failure = own.admit(address, result.getStatus());
                }
                if (failure != null) {
                    end(failure);
                    return;
                }
                isPinged = false;
                roundTrip = Clock.now() - pingSent;
            }
            if (isReady(result.getStatus())) {
                node = result.getStatus();
                clock = result.getStatus().getClockMs();
                clockRead = Clock.now();
                handshake.countDown();
            }
            if (pending.containsKey(result.getId())) {
                pending.get(result.getId()).add(result);
            }
        }
        call.request(1);
    }

    @Override
    public void onClose(Status status, Metadata trailers) {
        end(Failure.ofStream(status, trailers));
    }

    private Result checked(Result result) throws Failure {
        Failure failure = Failure.in(result);
        if (failure == null) {
            return result;
        }
        if (failure.canRetry) {
            end(new Failure(failure.getMessage(), false));
        }
        throw failure;
    }

    private synchronized BlockingQueue<Result> send(Operation.Builder operation) throws Failure {
        if (cause != null) {
            throw cause;
        }
        BlockingQueue<Result> results = new LinkedBlockingQueue<>();
        pending.put(++lastId, results);
        enqueue(operation.setId(lastId).build());
        return results;
    }

    /** Asks for the node's status, unless a ping is pending. The stream ends if the node cannot commit. */
    private synchronized void ping() {
        if (!isPinged && cause == null) {
            isPinged = true;
            pingSent = Clock.now();
            enqueue(STATUS);
        }
    }

    private void enqueue(Operation operation) {
        outbox.add(operation);
        if (outbox.size() == 1) {
            writer.execute(this::write);
        }
    }

    /** Sends the operations in the outbox, several in each message. gRPC buffers them, so this does not block. */
    private synchronized void write() {
        while (!outbox.isEmpty() && cause == null) {
            StreamRequest.Builder batch = StreamRequest.newBuilder();
            int size = 0;
            do {
                size += outbox.peek().getSerializedSize();
                batch.addOperations(outbox.remove());
            } while (!outbox.isEmpty() && size + outbox.peek().getSerializedSize() <= BATCH_BYTES);
            call.sendMessage(batch.build());
        }
    }
}
