package lockd.client;

import io.grpc.Metadata;
import io.grpc.Status;
import io.grpc.Status.Code;
import java.util.EnumSet;
import java.util.Set;
import lockd.v1.Lockd.Result;

/** Describes why one attempt at a call failed. If it is in doubt, the attempt may have taken effect. */
final class Failure extends Exception {
    private static final long serialVersionUID = 1;

    /** These reasons mean that nothing changed, and that the call can be retried on another node. */
    private static final Set<String> NOT_EXECUTED = Set.of("NO_LEADER", "STOPPING", "RECONNECT", "NODE_FULL");
    /** These reasons mean that nothing is held under this request id, whatever happened to earlier attempts. */
    static final Set<String> FINAL =
            Set.of("TOO_OLD", "ANSWERED", "WITHDRAWN", "CANCELLED", "INVALID_ARGUMENT", "ID_REUSED");
    private static final Set<Code> RETRYABLE = EnumSet.of(
            Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED, Code.CANCELLED, Code.ABORTED, Code.UNKNOWN, Code.INTERNAL);
    /** UNIMPLEMENTED is no refusal, because gRPC reports it for the 404 of a proxy that has no route to a node. */
    private static final Set<Code> STREAM_REFUSED = EnumSet.of(Code.UNAUTHENTICATED, Code.PERMISSION_DENIED);
    private static final Metadata.Key<String> REASON =
            Metadata.Key.of("lockd-reason", Metadata.ASCII_STRING_MARSHALLER);

    final String reason;
    final boolean canRetry;
    final boolean isInDoubt;

    /** Creates the failure of an attempt that got no result. */
    Failure(String message, boolean wasSent) {
        this(message, "", true, wasSent);
    }

    Failure(String message, String reason, boolean canRetry, boolean isInDoubt) {
        super(message, null, false, false);
        this.reason = reason;
        this.canRetry = canRetry;
        this.isInDoubt = isInDoubt;
    }

    /** Returns the failure that a result reports, or null. */
    static Failure in(Result result) {
        if (result.hasStatus() && result.getStatus().getMachineVersion() < 14) {
            return new Failure("the node is older than lockd 0.21: upgrade the cluster first", false);
        }
        if (result.hasStatus() && !Stream.isReady(result.getStatus())) {
            return new Failure("the node knows no leader", false);
        }
        if (result.getStatus().getStalled()) {
            return new Failure("the node has stalled", false);
        }
        if (!result.hasError()) {
            return null;
        }
        String reason = result.getError().getReason();
        Code code = Status.fromCodeValue(result.getError().getCode()).getCode();
        boolean canRetry = RETRYABLE.contains(code) && !FINAL.contains(reason);
        boolean isInDoubt = canRetry && !NOT_EXECUTED.contains(reason);
        return new Failure(result.getError().getMessage(), reason, canRetry, isInDoubt);
    }

    /** Classifies the status that ended a stream, for the calls that had not sent anything on it. */
    static Failure ofStream(Status status, Metadata trailers) {
        String message = status.asException().getMessage();
        if (!STREAM_REFUSED.contains(status.getCode())) {
            return new Failure(status.getCause() == null ? message : message + ": " + status.getCause(), false);
        }
        return new Failure(message, trailers.containsKey(REASON) ? trailers.get(REASON) : "", false, false);
    }
}
