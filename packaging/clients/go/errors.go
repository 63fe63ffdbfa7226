package lockd

import (
	"errors"
	"fmt"

	"google.golang.org/grpc/codes"
)

// These are the client's errors. Test for them with errors.Is.
var (
	ErrHeld        = errors.New("others hold the lock")
	ErrLost        = errors.New("the lock was lost: somebody else may have it")
	ErrUnavailable = errors.New("no node answered, or none reached a leader")
	ErrUnknown     = errors.New("the call may or may not have taken effect")
)

// Refused reports that a call was rejected. The call had no effect.
type Refused struct {
	Reason  string // a name such as PERMISSION_DENIED
	Message string
}

func (r *Refused) Error() string { return r.Reason + ": " + r.Message }

// releaseFailed returns an error of the same kind that names the release, so that nobody repeats the work.
func releaseFailed(name string, err error) error {
	what := "could not release " + name + ", which may stay held until its lease ends; work done under it is unaffected"
	if refused, ok := err.(*Refused); ok {
		return &Refused{refused.Reason, what + ": " + refused.Message}
	}
	return fmt.Errorf("%s: %w", what, err)
}

var (
	// These reasons mean that nothing changed, and that the call can be retried on another node.
	notExecuted = map[string]bool{"NO_LEADER": true, "STOPPING": true, "RECONNECT": true, "NODE_FULL": true}
	// These reasons mean that nothing is held under this request id, whatever happened to earlier attempts.
	final = map[string]bool{"TOO_OLD": true, "ANSWERED": true, "WITHDRAWN": true, "CANCELLED": true,
		"INVALID_ARGUMENT": true, "ID_REUSED": true}
	retryable = map[codes.Code]bool{codes.Unavailable: true, codes.DeadlineExceeded: true, codes.Canceled: true,
		codes.Aborted: true, codes.Unknown: true, codes.Internal: true}
)

// failure describes why one attempt at a call failed.
type failure struct {
	Refused
	canRetry  bool
	isInDoubt bool // The attempt may have taken effect.
}

// failureOf classifies an error that a node returned for an operation.
func failureOf(code codes.Code, reason, message string) *failure {
	canRetry := retryable[code] && !final[reason]
	if reason == "" {
		reason = code.String()
	}
	return &failure{Refused{reason, message}, canRetry, canRetry && !notExecuted[reason]}
}

// unanswered returns the failure of an attempt that got no result.
func unanswered(message string, wasSent bool) *failure {
	return &failure{Refused{Message: message}, true, wasSent}
}
