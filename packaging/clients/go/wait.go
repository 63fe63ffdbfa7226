package lockd

import "time"

// wait is the state that all calls of one Lock share. A call that is not part of a wait has a nil wait.
type wait struct {
	isLimited bool          // The caller's context has a deadline.
	wasQueued bool          // A node has queued one of the requests.
	failure   error         // the latest failure since a node last answered
	timesOut  time.Duration // when the failing call exceeds its timeout
}

// outlastsOutages reports whether the calls are retried until the wait ends. A client that has never reached a node may
// have wrong addresses, and a caller that set no limit may not expect to hang if the cluster is already down.
func (w *wait) outlastsOutages(hasConnected bool) bool {
	return w != nil && (w.wasQueued || w.isLimited && hasConnected)
}

// needsNewRequest reports whether a request was withdrawn, or its id has expired during a long outage.
func (w *wait) needsNewRequest(err error) bool {
	refused, ok := err.(*Refused)
	return ok && (refused.Reason == "WITHDRAWN" || refused.Reason == "TOO_OLD" && w != nil)
}

// answered records that a node has answered or queued a call.
func (w *wait) answered(wasQueued bool) {
	if w != nil {
		w.wasQueued = w.wasQueued || wasQueued
		w.failure = nil
	}
}

// failed records the failure of a call that will be retried.
func (w *wait) failed(err error, timesOut time.Duration) {
	w.failure = err
	w.timesOut = timesOut
}

// isInOutage reports whether no node has answered for longer than the timeout.
func (w *wait) isInOutage() bool { return w.failure != nil && now() >= w.timesOut }
