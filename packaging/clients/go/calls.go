package lockd

import (
	"context"
	"crypto/rand"
	"fmt"
	"math/big"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"

	"lockd/lockdpb"
)

const (
	attemptTime = 2500 * time.Millisecond // A node may be silent for this long. Each retry allows this much more.
	minPause    = 100 * time.Millisecond
	maxPause    = 5 * time.Second
	stableAfter = 10 * time.Second // A stream that lasts this long resets the back-off.
	notAfterMs  = 240_000          // A new request id is accepted for this long.
	anyCluster  = ""
)

// calls sends calls to whichever node responds. Retries have the same request id, so a call takes effect only once.
type calls struct {
	open      context.Context // carries the access token, and is done once the client is closed
	endpoints []string
	options   []grpc.DialOption
	timeout   time.Duration
	own       *ownCluster

	releases     releases
	hasConnected atomic.Bool // A node has been ready at some time.

	mu       sync.Mutex
	stream   *stream
	place    int     // the index of the next endpoint to try
	failures int     // the number of streams in a row that ended before the current one
	jitter   float64 // scales the pause after the current stream
}

// reply is the result of a call, with the time at which the successful attempt was sent and the node's cluster ID.
type reply struct {
	*lockdpb.Result
	sent    time.Duration
	cluster string
}

// do retries a call until it gets a result. If its wait outlasts outages, ctx ends it instead of the timeout.
//
// A call with a fencing token names the cluster that issued it. In another cluster, the same number may be someone
// else's, so the call is not sent and its result is empty, as for a lock that is not held.
func (c *calls) do(ctx context.Context, w *wait, timeout time.Duration, cluster string,
	operation func(attempt uint32) *lockdpb.Operation) (reply, error) {
	end, attempt, isInDoubt := now()+timeout, uint32(0), false
	unansweredSince := now()
	for allowed := attemptTime; ; allowed += attemptTime {
		s := c.connect(ctx, end)
		patience := clamp((end-now())/2, minPause, allowed)
		failed := unanswered("the client is closed", false)
		if s != nil {
			failed = s.awaitReady(ctx, patience)
		}
		if failed == nil {
			c.hasConnected.Store(true)
			if !s.serves(cluster) {
				return reply{}, nil
			}
			attempt++
			sent := now()
			message := operation(attempt)
			patience = clamp((end-sent)/2, minPause, s.allowForRoundTrips(allowed))
			result, wasQueued, err := s.exchange(ctx, message, patience, end)
			if err == nil || wasQueued {
				w.answered(wasQueued)
				unansweredSince = now()
			}
			if err == nil {
				return reply{result, sent, s.node.GetClusterId()}, nil
			}
			failed = err
			isInDoubt = isInDoubt || failed.isInDoubt && message.GetStatus() == nil
		}
		mayRetry := failed.canRetry && s != nil && ctx.Err() == nil
		if mayRetry && w.outlastsOutages(c.hasConnected.Load()) {
			end = now() + timeout // Moving it in steps keeps the pauses and the attempts short.
			w.failed(noAnswer(s, failed, isInDoubt), unansweredSince+timeout)
		}
		switch {
		case failed.Reason == mismatch && cluster != anyCluster:
			return reply{}, nil
		case final[failed.Reason], !failed.canRetry && !isInDoubt:
			return reply{}, &Refused{failed.Reason, failed.Message}
		case mayRetry && now() < end:
			continue
		case ctx.Err() != nil && !isInDoubt:
			return reply{}, ctx.Err()
		}
		return reply{}, noAnswer(s, failed, isInDoubt)
	}
}

// noAnswer returns the error of a call that got no result. Its last attempt failed on s, which may be nil.
func noAnswer(s *stream, failed *failure, isInDoubt bool) error {
	switch {
	case isInDoubt:
		return fmt.Errorf("%w (%s)", ErrUnknown, failed.Message)
	case s == nil:
		return fmt.Errorf("%w (%s)", ErrUnavailable, failed.Message)
	}
	return fmt.Errorf("%w (%s: %s)", ErrUnavailable, s.address, failed.Message)
}

// request returns a new request id.
func (c *calls) request(ctx context.Context, w *wait) (*lockdpb.RequestId, error) {
	clockMs, isFresh := uint64(0), false
	c.mu.Lock()
	if c.stream != nil {
		clockMs, isFresh = c.stream.clock()
	}
	c.mu.Unlock()
	if !isFresh {
		result, err := c.do(ctx, w, c.timeout, anyCluster, statusOperation)
		if err != nil {
			return nil, err
		}
		clockMs = result.GetStatus().GetClockMs()
	}
	id := make([]byte, 16)
	_, err := rand.Read(id)
	return &lockdpb.RequestId{Id: id, NotAfterMs: clockMs + notAfterMs}, err
}

// connect returns the current stream, or opens one to the next node after the back-off. It returns nil if the client is
// closed or ctx is done.
func (c *calls) connect(ctx context.Context, end time.Duration) *stream {
	for ctx.Err() == nil && c.open.Err() == nil {
		s, pause := c.streamOrPause(end)
		if pause <= 0 || now() >= end {
			return s
		}
		select {
		case <-time.After(pause):
		case <-ctx.Done():
		case <-c.open.Done():
		}
	}
	return nil
}

// streamOrPause returns the stream to use, or an ended stream and the time to wait before it is replaced. There is a
// pause whenever all nodes have failed. It doubles each time, but is at most a quarter of the time that is left until
// end. All calls share the pause, so the rate of new connections does not grow with the number of locks.
func (c *calls) streamOrPause(end time.Duration) (*stream, time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if s := c.stream; s != nil {
		if !s.hasEnded() {
			return s, 0
		}
		failures := c.failures + 1
		if s.endedAt-s.opened > stableAfter {
			failures = 1
		}
		if failures%len(c.endpoints) == 0 {
			backOff := maxPause
			if rounds := failures / len(c.endpoints); rounds < 6 {
				backOff = minPause << rounds
			}
			pause := time.Duration(c.jitter * float64(clamp((end-s.endedAt)/4, minPause, backOff)))
			if left := s.endedAt + pause - now(); left > 0 {
				return s, left
			}
		}
		c.failures = failures
	}
	c.stream = openStream(c.open, c.endpoints[c.place], c.options, c.own)
	c.place, c.jitter = (c.place+1)%len(c.endpoints), jitter()
	return c.stream, 0
}

// jitter returns a random factor from 0.5 to 1.
func jitter() float64 { return 0.5 + float64(random(1000))/2000 }

// random returns a number below n. Before Go 1.20, math/rand would give every process the same numbers.
func random(n int) int {
	number, err := rand.Int(rand.Reader, big.NewInt(int64(n)))
	if err != nil {
		return 0
	}
	return int(number.Int64())
}
