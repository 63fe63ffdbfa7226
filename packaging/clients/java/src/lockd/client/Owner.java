package lockd.client;

import java.io.IOException;
import java.net.InetAddress;
import java.nio.file.Files;
import java.nio.file.Path;

/** Provides the label that shows others who holds a lock. */
final class Owner {
    private static final Path LINUX_HOST_NAME = Path.of("/proc/sys/kernel/hostname");

    private Owner() {
    }

    /** Returns the owner label of this process, which is user@host:pid. */
    static String ofThisProcess() {
        return System.getProperty("user.name") + "@" + hostName() + ":" + ProcessHandle.current().pid();
    }

    /** Asks the kernel if possible, because InetAddress also resolves the name, which can be slow or fail. */
    private static String hostName() {
        try {
            if (Files.isReadable(LINUX_HOST_NAME)) {
                return String.join("", Files.readAllLines(LINUX_HOST_NAME));
            }
            return InetAddress.getLocalHost().getHostName();
        } catch (IOException unknown) {
            return "unknown";
        }
    }
}
