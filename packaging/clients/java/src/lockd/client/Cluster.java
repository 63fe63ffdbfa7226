package lockd.client;

import java.util.Collections;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import lockd.v1.Lockd.StatusResponse;

/** The first cluster that a client has reached, or its successor after a restore. */
final class Cluster {
    /** This reason means that most endpoints lead to another cluster than the client's. */
    static final String MISMATCH = "CLUSTER_MISMATCH";

    private final Map<String, String> reported = new HashMap<>(); // the latest cluster ID at each endpoint
    private String first = "";
    private String current = "";

    Cluster(List<String> endpoints) {
        endpoints.forEach(address -> reported.put(address, ""));
    }

    /**
     * Returns a failure if the node is in another cluster, and otherwise null. A restored cluster takes the place of
     * the original only if most endpoints lead to it, because it may be a mere copy.
     */
    synchronized Failure admit(String address, StatusResponse node) {
        String id = node.getClusterId();
        reported.put(address, id);
        boolean hasMajority = !id.isEmpty() && 2 * Collections.frequency(reported.values(), id) > reported.size();
        if (first.isEmpty()) {
            first = id;
            current = id;
        } else if (hasMajority && node.getRestoredFromList().contains(first)) {
            current = id;
        }
        if (id.equals(current)) {
            return null;
        }
        String name = id.isEmpty() ? "(no ID)" : id;
        String message = "the node is in cluster " + name + ", but this client uses only cluster " + current;
        return hasMajority ? new Failure(message, MISMATCH, false, false) : new Failure(message, false);
    }
}
