package lockd

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"math/rand"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"lockd/lockdpb"
)

const (
	attemptTime = 2500 * time.Millisecond // that a node has for an answer, at most
	clockFresh  = time.Minute
)

// These are the client's errors. If a node gave a reason, the error is wrapped in a *Refused.
var (
	ErrHeld        = errors.New("others hold the lock")
	ErrLost        = errors.New("the lock was lost: somebody else may have it")
	ErrUnavailable = errors.New("no node answered, or none reached a leader; nothing was changed")
	ErrUnknown     = errors.New("nobody knows whether the call was carried out")
)

// Refused reports that a node rejected a call. Nothing changed.
type Refused struct {
	Reason  string // lockd's word, such as PERMISSION_DENIED
	Message string
}

func (r *Refused) Error() string { return r.Reason + ": " + r.Message }

var (
	// These reasons mean that nothing changed, and that the call can be retried on another node.
	undone = map[string]bool{"NO_LEADER": true, "STOPPING": true, "RECONNECT": true}
	// These reasons mean that nothing is held under this request id, whatever happened to earlier attempts.
	final = map[string]bool{"TOO_OLD": true, "ANSWERED": true, "WITHDRAWN": true, "CANCELLED": true,
		"INVALID_ARGUMENT": true, "ID_REUSED": true}
	repeated = map[codes.Code]bool{codes.Unavailable: true, codes.DeadlineExceeded: true, codes.Canceled: true,
		codes.Aborted: true}
)

type node struct {
	address string
	conn    *grpc.ClientConn
	locks   lockdpb.LockServiceClient
	cluster lockdpb.ClusterServiceClient
}

// calls sends calls to whichever node responds. Retries have the same request id, so a call takes effect only once.
type calls struct {
	nodes   []*node
	token   string
	timeout time.Duration

	mu      sync.Mutex
	place   int
	clockMs uint64 // the cluster's, while the present node answers
	seen    time.Duration
}

func dial(endpoints []string, token string, security *tls.Config, timeout time.Duration) (*calls, error) {
	transport := grpc.WithInsecure()
	if security != nil {
		transport = grpc.WithTransportCredentials(credentials.NewTLS(security))
	}
	alive := grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: 10 * time.Second, Timeout: 5 * time.Second})
	c := &calls{token: token, timeout: timeout}
	for _, address := range endpoints {
		conn, err := grpc.Dial(address, transport, alive, grpc.WithNoProxy())
		if err != nil {
			c.close()
			return nil, err
		}
		c.nodes = append(c.nodes, &node{address, conn, lockdpb.NewLockServiceClient(conn),
			lockdpb.NewClusterServiceClient(conn)})
	}
	return c, nil
}

func (c *calls) close() {
	for _, node := range c.nodes {
		node.conn.Close()
	}
}

// reach finds a node that responds and knows a leader, and reads the cluster clock from it.
func (c *calls) reach(ctx context.Context, end time.Duration) (*node, uint64, error) {
	for tries := 1; ; tries++ {
		c.mu.Lock()
		node, clockMs, seen := c.nodes[c.place], c.clockMs, c.seen
		c.mu.Unlock()
		if clockMs != 0 && now()-seen < clockFresh {
			return node, clockMs, nil
		}
		attempt, cancel := context.WithTimeout(c.signed(ctx), share(end))
		var trailer metadata.MD
		answer, err := node.cluster.Status(attempt, &lockdpb.StatusRequest{}, grpc.Trailer(&trailer))
		cancel()
		if err == nil && answer.LeaderId != 0 {
			c.mu.Lock()
			if c.nodes[c.place] == node {
				c.clockMs, c.seen = answer.ClockMs+1, now() // never 0, which is none
			}
			c.mu.Unlock()
			return node, answer.ClockMs, nil
		}
		if ctx.Err() != nil {
			return nil, 0, ctx.Err()
		}
		if err != nil && !repeated[status.Code(err)] {
			return nil, 0, refusal(err, trailer)
		}
		c.leave(node)
		if now() >= end {
			return nil, 0, fmt.Errorf("%w (%s: %v)", ErrUnavailable, node.address, err)
		}
		c.rest(tries)
	}
}

type ask func(ctx context.Context, locks lockdpb.LockServiceClient, attempt uint32, trailer grpc.CallOption) error

// do retries a call until it gets a response, and returns when that attempt was sent. If waits is set, the call may
// wait for a lock until ctx is done.
func (c *calls) do(ctx context.Context, waits bool, timeout time.Duration, ask ask) (time.Duration, error) {
	end, inDoubt := now()+timeout, false
	failed := func(err error) error {
		if inDoubt {
			return fmt.Errorf("%w (%v)", ErrUnknown, err)
		}
		return err
	}
	for attempt := uint32(1); ; attempt++ {
		node, _, err := c.reach(ctx, end)
		if err != nil {
			return 0, failed(err)
		}
		sent, within, cancel := now(), c.signed(ctx), func() {}
		if !waits {
			within, cancel = context.WithTimeout(within, share(end))
		}
		var trailer metadata.MD
		err = ask(within, node.locks, attempt, grpc.Trailer(&trailer))
		cancel()
		if err == nil {
			return sent, nil
		}
		reason := reasonOf(trailer)
		if final[reason] {
			return 0, refusal(err, trailer)
		}
		if !repeated[status.Code(err)] {
			return 0, failed(refusal(err, trailer))
		}
		inDoubt = inDoubt || !undone[reason]
		if ctx.Err() != nil {
			return 0, failed(ctx.Err())
		}
		c.leave(node)
		if now()-sent > attemptTime && waits { // it had been waiting for its lock
			end = now() + timeout
		}
		if now() >= end {
			if inDoubt {
				return 0, failed(err)
			}
			return 0, fmt.Errorf("%w (%s: %v)", ErrUnavailable, node.address, err)
		}
		c.rest(int(attempt))
	}
}

// rest pauses after all nodes have been tried.
func (c *calls) rest(tries int) {
	if tries%len(c.nodes) == 0 {
		time.Sleep(time.Duration(100+rand.Intn(200)) * time.Millisecond)
	}
}

// share returns one attempt's share of the remaining time, so that a hung node leaves time to try another.
func share(end time.Duration) time.Duration {
	part := (end - now()) / 2
	if part > attemptTime {
		return attemptTime
	}
	if part < 100*time.Millisecond {
		return 100 * time.Millisecond
	}
	return part
}

// leave switches to the next node, unless another call has already done so.
func (c *calls) leave(node *node) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.nodes[c.place] == node {
		c.place, c.clockMs = (c.place+1)%len(c.nodes), 0
	}
}

func (c *calls) signed(ctx context.Context) context.Context {
	if c.token == "" {
		return ctx
	}
	return metadata.AppendToOutgoingContext(ctx, "authorization", "Bearer "+c.token)
}

func reasonOf(trailer metadata.MD) string {
	if found := trailer.Get("lockd-reason"); len(found) > 0 {
		return found[0]
	}
	return ""
}

func refusal(err error, trailer metadata.MD) error {
	reason := reasonOf(trailer)
	if reason == "" {
		reason = status.Code(err).String()
	}
	return &Refused{Reason: reason, Message: status.Convert(err).Message()}
}
