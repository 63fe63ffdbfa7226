package lockd.client;

import io.grpc.ChannelCredentials;
import io.grpc.InsecureChannelCredentials;
import io.grpc.TlsChannelCredentials;
import java.io.ByteArrayInputStream;
import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.cert.CertificateException;
import java.security.cert.CertificateFactory;
import java.time.Duration;
import java.util.List;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Executor;
import java.util.concurrent.Executors;
import java.util.concurrent.ScheduledThreadPoolExecutor;
import java.util.concurrent.TimeUnit;
import java.util.stream.Collectors;
import lockd.v1.Lockd.CancelRequest;
import lockd.v1.Lockd.Holder;
import lockd.v1.Lockd.LockRequest;
import lockd.v1.Lockd.LockResponse;
import lockd.v1.Lockd.Mode;
import lockd.v1.Lockd.Operation;
import lockd.v1.Lockd.Outcome;
import lockd.v1.Lockd.RequestId;

/** A thread-safe client for lockd, a Raft-replicated lock service. It renews locks in the background. */
public final class LockdClient implements AutoCloseable {
    /** A request that does not wait gets this many tries if it is withdrawn or granted too late to use. */
    private static final int TRIES = 3;
    private static final long UNDO_WITHIN = 300_000;
    private static final long UNDO_LINGER = 1000; // A cancellation may delay close() for this long.
    /** Lock requests fail this long after close(), whose caller may want to exit. */
    private static final long TIME_TO_EXIT = 100;
    private static final int MAX_SLOTS = 4096;
    private static final int MAX_TEXT = 8192; // Nodes have a lower limit for names.
    private static final Duration DEFAULT_TIMEOUT = Duration.ofSeconds(10);
    private static final Duration FOREVER = Duration.ofMillis(Wait.FOREVER);

    // The threads of both executors end when they are idle, so listeners can still run after close().
    final Executor background = Executors.newCachedThreadPool(LockdClient::thread);
    /** Checks the locks' deadlines. Its tasks must never block. */
    final ScheduledThreadPoolExecutor timers = new ScheduledThreadPoolExecutor(1, LockdClient::thread);
    final Set<Lock> locks = ConcurrentHashMap.newKeySet();
    final Releases releases = new Releases();
    final Calls calls;

    private final String owner = Owner.ofThisProcess();
    /** The lock requests that have no response yet. Whoever removes one decides whether it is used or cancelled. */
    private final Set<RequestId> pending = ConcurrentHashMap.newKeySet();
    private volatile boolean isClosing;
    /** Failed lock requests wait until this time before they throw their exceptions. */
    private volatile long failAfter = Long.MIN_VALUE;

    /** Collects the settings of a client. */
    public static final class Builder {
        private final List<String> endpoints;
        private String token;
        private String caFile;
        private Duration timeout = DEFAULT_TIMEOUT;

        private Builder(List<String> endpoints) {
            this.endpoints = endpoints;
        }

        /** Sets the access token, or none if it is null. */
        public Builder token(String token) {
            this.token = token;
            return this;
        }

        /** Turns on TLS with this CA certificate file (PEM), unless it is null. */
        public Builder caFile(String caFile) {
            this.caFile = caFile;
            return this;
        }

        /** Sets the timeout of a call, including retries. The default is 10 seconds. */
        public Builder timeout(Duration timeout) {
            this.timeout = timeout;
            return this;
        }

        /** Creates the client. Throws IllegalArgumentException if the CA certificate file cannot be used. */
        public LockdClient build() {
            return new LockdClient(endpoints, token, caFile == null ? credentials(false) : trusting(caFile), timeout);
        }
    }

    /** Returns a builder for a client of the given nodes (HOST:PORT). */
    public static Builder builder(String... endpoints) {
        return new Builder(List.of(endpoints));
    }

    /** Creates a client for the given nodes (HOST:PORT), without TLS or an access token. */
    public LockdClient(String... endpoints) {
        this(List.of(endpoints), null, false, DEFAULT_TIMEOUT);
    }

    /** Creates a client whose TLS, if it is on, uses the JVM's trust store. The access token may be null. */
    public LockdClient(List<String> endpoints, String token, boolean tls, Duration timeout) {
        this(endpoints, token, credentials(tls), timeout);
    }

    private LockdClient(List<String> endpoints, String token, ChannelCredentials credentials, Duration timeout) {
        require(!endpoints.isEmpty(), "endpoints must list at least one node");
        calls = new Calls(endpoints, credentials, token, timeout.toMillis(), background);
        timers.setRemoveOnCancelPolicy(true);
        timers.setKeepAliveTime(1, TimeUnit.MINUTES);
        timers.allowCoreThreadTimeOut(true);
    }

    /** Waits until the lock is granted or the thread is interrupted. The lock expires `ttl` after its last renewal. */
    public Lock lock(String name, Duration ttl) throws LockdException {
        return lock(name, ttl, FOREVER);
    }

    /** Waits for the lock for at most `wait`, and then throws LockdException.Timeout. */
    public Lock lock(String name, Duration ttl, Duration wait) throws LockdException {
        return acquire(LockRequest.newBuilder().setName(name), ttl, wait);
    }

    /** Waits for `take` slots of a semaphore that has `slots` slots. If `slots` is 0, an admin must have set a size. */
    public Lock semaphore(String name, int slots, int take, Duration ttl) throws LockdException {
        return semaphore(name, slots, take, ttl, FOREVER);
    }

    /** Waits for the slots for at most `wait`, and then throws LockdException.Timeout. */
    public Lock semaphore(String name, int slots, int take, Duration ttl, Duration wait) throws LockdException {
        require(slots >= 0 && slots <= MAX_SLOTS, "slots must be from 0 to " + MAX_SLOTS);
        require(take >= 1 && take <= MAX_SLOTS, "take must be from 1 to " + MAX_SLOTS);
        LockRequest.Builder message = LockRequest.newBuilder().setName(name).setMode(Mode.SLOTS);
        return acquire(message.setSlots(slots).setTake(take), ttl, wait);
    }

    /**
     * Waits up to the timeout for releases that are under way, and then ends all calls and renewals. Locks that are
     * still held are reported as lost, and expire with their leases. Waits fail shortly after this returns.
     */
    @Override
    public void close() {
        failAfter = Clock.now() + calls.timeout + UNDO_LINGER; // Closing takes no longer than this.
        isClosing = true;
        try {
            for (RequestId request : pending) { // A release may pass its lock to one of them.
                if (pending.remove(request)) {
                    undo(request);
                }
            }
        } catch (OutOfMemoryError noThread) {
            // Any lock that the requests acquire expires with its lease.
        }
        releases.await();
        calls.close();
        locks.forEach(Lock::isHeld);
        failAfter = Clock.now() + TIME_TO_EXIT;
    }

    /** Delays the failure of a lock request until the caller of close(), if any, has had time to exit. */
    private void awaitClose() {
        try {
            while (Clock.now() < failAfter) {
                Thread.sleep(TIME_TO_EXIT);
            }
        } catch (InterruptedException interrupted) {
            Thread.currentThread().interrupt();
        }
    }

    private Lock acquire(LockRequest.Builder message, Duration ttl, Duration limit) throws LockdException {
        require(ttl.toMillis() > 0, "ttl must be at least a millisecond");
        // An oversized request would end the stream that all calls share.
        int bytes = message.getName().getBytes(StandardCharsets.UTF_8).length;
        require(bytes <= MAX_TEXT, "the name must not exceed " + MAX_TEXT + " bytes");
        message.setTtlMs(ttl.toMillis()).setOwner(owner).setInUse(true);
        boolean isEndless = limit.compareTo(FOREVER) >= 0;
        Wait wait = new Wait(isEndless ? Wait.FOREVER : limit.toMillis());
        for (int tries = 1; ; tries++) {
            try {
                message.setRequest(calls.request(wait));
                Lock lock = ask(message.setWaitMs(isEndless ? -1 : wait.left()).build(), wait);
                if (lock != null) {
                    return lock;
                }
            } catch (LockdException failed) {
                awaitClose();
                throw failed;
            }
            if (tries >= TRIES && wait.left() == 0) {
                throw new LockdException.Lost(message.getName());
            }
        }
    }

    /** Returns null if the request was withdrawn or its lease has already expired, so that a new one is needed. */
    private Lock ask(LockRequest message, Wait wait) throws LockdException {
        String name = message.getName();
        Calls.Answer answer;
        try {
            answer = sendLock(message, wait);
        } catch (LockdException.OutcomeUnknown unknown) {
            undo(message.getRequest());
            throw unknown;
        } catch (LockdException refused) {
            if (wait.needsNewRequest(refused.reason)) {
                return null;
            }
            throw refused;
        }
        LockResponse response = answer.result.getLock();
        if (response.getOutcome() == Outcome.LOST) {
            return null;
        }
        if (response.getOutcome() == Outcome.TOO_FEW_SLOTS) {
            throw new LockdException(name + " has fewer slots than the request takes, or has no size", "TOO_FEW_SLOTS");
        }
        if (!response.getAcquired()) {
            String owners = response.getHoldersList().stream()
                    .map(Holder::getOwner)
                    .filter(label -> !label.isEmpty())
                    .collect(Collectors.joining(", "));
            throw new LockdException.Timeout(name + " is held by " + (owners.isEmpty() ? "others" : owners));
        }
        Lock lock = new Lock(this, name, message.getTtlMs(), response, answer.sent, answer.cluster);
        boolean isHeld = false;
        try {
            isHeld = lock.start(wait);
            return isHeld ? lock : null;
        } finally {
            if (!isHeld) {
                undo(message.getRequest());
            }
        }
    }

    /** Sends a lock request. If the client begins to close meanwhile, close() cancels it and its response is void. */
    private Calls.Answer sendLock(LockRequest message, Wait wait) throws LockdException {
        pending.add(message.getRequest());
        if (isClosing) {
            pending.remove(message.getRequest());
            throw new LockdException.Unavailable("the client is closed");
        }
        try {
            return calls.call(Operation.newBuilder().setLock(message), wait, calls.timeout);
        } finally {
            if (isClosing || !pending.remove(message.getRequest())) {
                throw new LockdException.OutcomeUnknown("the client is closed");
            }
        }
    }

    /** Cancels the request in the background. */
    private void undo(RequestId request) {
        CancelRequest cancel = CancelRequest.newBuilder().setRequest(request).build();
        releases.begin(cancel, UNDO_LINGER);
        background.execute(() -> {
            try {
                calls.call(Operation.newBuilder().setCancel(cancel), Wait.none(), UNDO_WITHIN);
            } catch (LockdException failed) {
                // Any lock that the request acquired expires with its lease.
            } finally {
                releases.end(cancel);
            }
        });
    }

    private static ChannelCredentials credentials(boolean tls) {
        return tls ? TlsChannelCredentials.create() : InsecureChannelCredentials.create();
    }

    private static ChannelCredentials trusting(String caFile) {
        try {
            byte[] pem = Files.readAllBytes(Path.of(caFile));
            CertificateFactory.getInstance("X.509").generateCertificate(new ByteArrayInputStream(pem));
            return TlsChannelCredentials.newBuilder().trustManager(new ByteArrayInputStream(pem)).build();
        } catch (IOException | CertificateException error) {
            throw new IllegalArgumentException("caFile: cannot read a PEM certificate from " + caFile, error);
        }
    }

    private static void require(boolean condition, String message) {
        if (!condition) {
            throw new IllegalArgumentException(message);
        }
    }

    private static Thread thread(Runnable work) {
        Thread thread = new Thread(work, "lockd");
        thread.setDaemon(true);
        return thread;
    }
}
