import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.lang.reflect.Field;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ThreadPoolExecutor;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicReference;
import lockd.client.Lock;
import lockd.client.LockdClient;
import lockd.client.LockdException;

/** The conformance tests drive this program. tests/packaging/clients/programs.py describes its commands. */
public final class Trial {
    private static final Map<Class<?>, String> NAMES = Map.of(
            LockdException.Timeout.class, "LockTimeout", LockdException.Lost.class, "LockLost",
            LockdException.Unavailable.class, "Unavailable", LockdException.OutcomeUnknown.class, "OutcomeUnknown");
    private static final Duration HOUR = Duration.ofHours(1);

    private static final Map<String, Lock> locks = new ConcurrentHashMap<>();
    private static LockdClient client;
    private static Thread waiting;
    private static String lastMessage;

    public static void main(String[] arguments) throws Exception {
        client = new LockdClient(List.of(arguments[0].split(",")), null, false, seconds(arguments[1]));
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in));
        for (String line = input.readLine(); line != null; line = input.readLine()) {
            String answer;
            try {
                answer = run(line.split(" "));
            } catch (LockdException error) {
                lastMessage = error.getMessage();
                answer = NAMES.getOrDefault(error.getClass(), "Refused " + error.reason);
            } catch (IllegalArgumentException error) {
                answer = "Refused INVALID_ARGUMENT";
            }
            if (answer != null) {
                System.out.println(answer);
            }
        }
    }

    /** Makes the client's pool end its idle threads, and fail as it does at the process's thread limit. */
    private static String exhaustThreads() {
        try {
            Field field = LockdClient.class.getDeclaredField("background");
            field.setAccessible(true);
            ThreadPoolExecutor pool = (ThreadPoolExecutor) field.get(client);
            pool.setKeepAliveTime(1, TimeUnit.NANOSECONDS);
            pool.setThreadFactory(work -> {
                throw new OutOfMemoryError("unable to create native thread");
            });
            return "exhausted";
        } catch (ReflectiveOperationException error) {
            throw new IllegalStateException(error);
        }
    }

    private static String run(String[] words) throws LockdException, InterruptedException {
        switch (words[0]) {
            case "open":
                LockdClient opened = LockdClient.builder(words[1].split(","))
                        .timeout(seconds(words[2]))
                        .caFile(words[3].equals("-") ? null : words[3])
                        .token(words[4].equals("-") ? null : words[4])
                        .build();
                locks.clear();
                client.close();
                client = opened;
                return "opened";
            case "exhaust":
                return exhaustThreads();
            case "close":
                client.close();
                return "closed";
            case "lock":
                Lock lock = take(words);
                locks.put(lock.name, lock);
                lock.onLost(() -> System.out.print(locks.get(lock.name) == lock ? "lost\n" : ""));
                return "held " + lock.token;
            case "release":
                locks.get(words[1]).close();
                return "released";
            case "shutdown":
                return shutDown(locks.get(words[1]));
            case "standby":
                new Thread(() -> System.out.println(standBy(words[1]))).start();
                return null;
            case "message":
                return lastMessage;
            case "slots":
                return locks.get(words[1]).slots.toString().replaceAll("[\\[\\],]", "");
            case "spin":
                while (locks.get(words[1]).isHeld()) {
                    Thread.onSpinWait();
                }
                return null;
            case "block":
                return block(words[1], words[2]);
            case "many":
                return many(words[1], Integer.parseInt(words[2]));
            case "truncated":
                return many(words[1] + "\ud83d", 1);
            case "wait":
                waiting = inThread(words[1], new AtomicReference<>());
                return null;
            case "interrupt":
                waiting.interrupt();
                waiting.join();
                return "interrupted";
            default:
                throw new AssertionError(words[0]);
        }
    }

    private static String standBy(String name) {
        try {
            client.lock(name, HOUR);
            return "started";
        } catch (LockdException error) {
            return NAMES.get(error.getClass());
        }
    }

    /** Closes the client in an interrupted thread, as after ExecutorService.shutdownNow(). */
    private static String shutDown(Lock lock) {
        new Thread(() -> {
            try {
                lock.close();
            } catch (LockdException failed) {
                // The test asks the node whether the lock is free.
            }
        }).start();
        while (lock.isHeld()) {
            Thread.yield();
        }
        Thread.currentThread().interrupt();
        client.close();
        return Thread.interrupted() ? "closed" : "the interrupt flag has changed";
    }

    private static Lock take(String[] words) throws LockdException {
        Duration ttl = seconds(words[2]);
        if (words.length == 4) {
            return words[3].equals("for-ever") ? client.lock(words[1], ttl) : client.lock(words[1], ttl, seconds(words[3]));
        }
        int slots = Integer.parseInt(words[4]);
        int take = Integer.parseInt(words[5]);
        return words[3].equals("for-ever")
                ? client.semaphore(words[1], slots, take, ttl)
                : client.semaphore(words[1], slots, take, ttl, seconds(words[3]));
    }

    private static String block(String name, String way) throws LockdException {
        try (Lock lock = client.lock(name, HOUR)) {
            switch (way) {
                case "throw":
                    throw new IllegalStateException("planned");
                case "interrupt":
                    Thread.currentThread().interrupt();
                    break;
                case "release":
                    lock.close();
                    break;
                case "close":
                    client.close();
                    break;
                default:
                    return "left";
            }
        } catch (IllegalStateException planned) {
            return "left";
        }
        return Thread.interrupted() == way.equals("interrupt") ? "left" : "the interrupt flag has changed";
    }

    private static String many(String prefix, int count) throws LockdException, InterruptedException {
        AtomicReference<LockdException> failed = new AtomicReference<>();
        List<Thread> threads = new ArrayList<>();
        for (int index = 0; index < count; index++) {
            threads.add(inThread(prefix + index, failed));
        }
        for (Thread thread : threads) {
            thread.join();
        }
        if (failed.get() != null) {
            throw failed.get();
        }
        return "done";
    }

    private static Thread inThread(String name, AtomicReference<LockdException> failed) {
        Thread thread = new Thread(() -> {
            try {
                client.lock(name, HOUR).close();
            } catch (LockdException error) {
                failed.set(error);
            }
        });
        thread.start();
        return thread;
    }

    private static Duration seconds(String word) {
        return Duration.ofMillis((long) (1000 * Double.parseDouble(word)));
    }
}
