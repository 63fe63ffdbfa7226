import java.time.Duration;
import lockd.client.Lock;
import lockd.client.LockdClient;
import lockd.client.LockdException;

/** Run this twice at the same time, and the second run waits. LOCKD_ENDPOINTS lists the nodes, separated by commas. */
public final class Sample {
    public static void main(String[] arguments) throws LockdException, InterruptedException {
        String endpoints = System.getenv().getOrDefault("LOCKD_ENDPOINTS", "127.0.0.1:2080");
        LockdClient.Builder builder = LockdClient.builder(endpoints.split(","))
                .token(System.getenv("LOCKD_TOKEN"))
                .caFile(System.getenv("LOCKD_CACERT"));
        try (LockdClient client = builder.build()) {
            try (Lock lock = client.lock("sample", Duration.ofSeconds(10), Duration.ofSeconds(60))) {
                System.out.println("held, token " + lock.token);
                for (int piece = 0; piece < 4; piece++) {
                    Thread.sleep(500); // a piece of the work
                    lock.check();
                }
            }
            System.out.println("released");
        }
    }
}
