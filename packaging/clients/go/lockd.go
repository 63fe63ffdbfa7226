// Package lockd is a client for lockd, a Raft-replicated lock service. It renews locks in the background.
package lockd

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"

	"lockd/lockdpb"
)

const (
	notAfterMs = 240_000 // for so long a new request id is accepted
	undoWithin = 5 * time.Minute
	longestNap = time.Second // a timer does not count what the machine sleeps
)

// Config holds the nodes' addresses and the caller's credentials. The zero value connects to 127.0.0.1:2080.
type Config struct {
	Endpoints []string      // all nodes, as HOST:PORT
	Token     string        // the access token, if the cluster requires one
	TLS       *tls.Config   // nil disables TLS
	Timeout   time.Duration // of one call, with all its attempts; 0: 10 s
}

// Client is safe for use by many goroutines.
type Client struct {
	calls  *calls
	closed context.Context
	close  context.CancelFunc
}

// Open returns a client, which connects on its first call.
func Open(config Config) (*Client, error) {
	if len(config.Endpoints) == 0 {
		config.Endpoints = []string{"127.0.0.1:2080"}
	}
	if config.Timeout == 0 {
		config.Timeout = 10 * time.Second
	}
	calls, err := dial(config.Endpoints, config.Token, config.TLS, config.Timeout)
	if err != nil {
		return nil, err
	}
	closed, cancel := context.WithCancel(context.Background())
	return &Client{calls, closed, cancel}, nil
}

// Close stops all renewals. Locks that were not released expire with their leases.
func (c *Client) Close() {
	c.close()
	c.calls.close()
}

// Options configures one lock.
type Options struct {
	TTL    time.Duration // how long it lives without a renewal; 0: 30 s
	Shared bool          // takes a shared lock instead of an exclusive one
	Owner  string        // a label that shows others who holds the lock
	Reason string        // why the lock is held
}

// Lock waits for the lock until ctx is done. Once granted, the lock is renewed until it is released or lost, even after
// ctx is done.
func (c *Client) Lock(ctx context.Context, name string, options Options) (*Lock, error) {
	for {
		lock, err := c.acquire(ctx, name, options, -1)
		if lock != nil || err != nil {
			return lock, err
		}
	}
}

// TryLock acquires the lock without waiting. It returns ErrHeld if the lock is not free.
func (c *Client) TryLock(ctx context.Context, name string, options Options) (*Lock, error) {
	for tries := 0; tries < 3; tries++ {
		lock, err := c.acquire(ctx, name, options, 0)
		if lock != nil || err != nil {
			return lock, err
		}
	}
	return nil, fmt.Errorf("%s: %w", name, ErrLost)
}

// Do runs work under the lock. If the lock is lost, work's context is cancelled and Do returns ErrLost.
func (c *Client) Do(ctx context.Context, name string, options Options, work func(context.Context, *Lock) error) error {
	lock, err := c.Lock(ctx, name, options)
	if err != nil {
		return err
	}
	within, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() {
		select {
		case <-lock.Lost():
			cancel()
		case <-within.Done():
		}
	}()
	err = work(within, lock)
	if released := lock.Release(context.Background()); err == nil || errors.Is(released, ErrLost) {
		err = released
	}
	return err
}

// acquire returns neither a lock nor an error if the request was withdrawn or its lease has already expired. The
// caller can then send a new request.
func (c *Client) acquire(ctx context.Context, name string, options Options, waitMs int64) (*Lock, error) {
	ttl := options.TTL
	if ttl == 0 {
		ttl = 30 * time.Second
	}
	request, err := c.request(ctx)
	if err != nil {
		return nil, err
	}
	message := &lockdpb.LockRequest{Name: name, TtlMs: uint64(ttl.Milliseconds()), Owner: options.Owner,
		Reason: options.Reason, WaitMs: waitMs, Request: request}
	if options.Shared {
		message.Mode = lockdpb.Mode_SHARED
	}
	var answer *lockdpb.LockResponse
	sent, err := c.calls.do(ctx, waitMs != 0, c.calls.timeout, func(ctx context.Context,
		locks lockdpb.LockServiceClient, attempt uint32, trailer grpc.CallOption) (err error) {
		message.Attempt = attempt
		answer, err = locks.Lock(ctx, message, trailer)
		return err
	})
	if refused := (*Refused)(nil); errors.As(err, &refused) && refused.Reason == "WITHDRAWN" {
		return nil, ctx.Err()
	}
	if err != nil {
		if errors.Is(err, ErrUnknown) {
			c.undo(request)
		}
		if ctx.Err() != nil {
			return nil, ctx.Err()
		}
		return nil, err
	}
	if answer.Outcome == lockdpb.Outcome_LOST {
		return nil, ctx.Err()
	}
	if !answer.Acquired {
		return nil, fmt.Errorf("%s: %w: %s", name, ErrHeld, owners(answer.Holders))
	}
	until := deadline(sent, answer.LeaseRemainingMs, answer.WaitedMs)
	if ctx.Err() != nil || now() >= until {
		c.undo(request)
		return nil, ctx.Err()
	}
	lock := &Lock{Name: name, Token: answer.Token, client: c, ttl: ttl, until: until,
		lost: make(chan struct{}), over: make(chan struct{})}
	go lock.tend(sent + ttl/3)
	return lock, nil
}

func (c *Client) request(ctx context.Context) (*lockdpb.RequestId, error) {
	_, clockMs, err := c.calls.reach(ctx, now()+c.calls.timeout)
	if err != nil {
		return nil, err
	}
	id := make([]byte, 16)
	_, err = rand.Read(id)
	return &lockdpb.RequestId{Id: id, NotAfterMs: clockMs + notAfterMs}, err
}

// undo cancels the request in the background. If that fails, any lock that it acquired expires with its lease.
func (c *Client) undo(request *lockdpb.RequestId) {
	go c.calls.do(c.closed, false, undoWithin, func(ctx context.Context, locks lockdpb.LockServiceClient, _ uint32,
		trailer grpc.CallOption) error {
		_, err := locks.Cancel(ctx, &lockdpb.CancelRequest{Request: request}, trailer)
		return err
	})
}

func owners(holders []*lockdpb.Holder) string {
	var found []string
	for _, holder := range holders {
		found = append(found, holder.Owner)
	}
	return strings.Join(found, ", ")
}

// Lock is a granted lock. Rely on it only while Held returns true.
type Lock struct {
	Name  string
	Token uint64 // the fencing token: greater than that of every grant before

	client *Client
	ttl    time.Duration
	lost   chan struct{}
	over   chan struct{}

	mu     sync.Mutex
	until  time.Duration
	isOver bool
}

// Lost returns a channel that is closed when the lock is lost, before anyone else can acquire it.
func (l *Lock) Lost() <-chan struct{} { return l.lost }

// Held reports whether the lock is still held. It checks the clock, so it is correct even after the process was paused.
func (l *Lock) Held() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.isOver && now() >= l.until {
		l.end()
		close(l.lost)
	}
	return !l.isOver
}

// end must be called only once, with mu held.
func (l *Lock) end() {
	l.isOver = true
	close(l.over)
}

// Release releases the lock. It returns ErrLost if the lock had already been lost.
func (l *Lock) Release(ctx context.Context) error {
	if !l.Held() {
		return fmt.Errorf("%s: %w", l.Name, ErrLost)
	}
	l.mu.Lock()
	if !l.isOver {
		l.end()
	}
	l.mu.Unlock()
	request, err := l.client.request(ctx)
	if err != nil {
		return err
	}
	var answer *lockdpb.UnlockResponse
	_, err = l.client.calls.do(ctx, false, l.client.calls.timeout, func(ctx context.Context,
		locks lockdpb.LockServiceClient, _ uint32, trailer grpc.CallOption) (err error) {
		answer, err = locks.Unlock(ctx, &lockdpb.UnlockRequest{Token: l.Token, Name: l.Name, Request: request}, trailer)
		return err
	})
	if err == nil && !answer.Released {
		return fmt.Errorf("%s: %w", l.Name, ErrLost)
	}
	return err
}

// tend renews the lock, and detects its loss even while a renewal is in progress.
func (l *Lock) tend(renewAt time.Duration) {
	next := make(chan time.Duration, 1)
	isRenewing := false
	for l.Held() {
		nap := longestNap
		if !isRenewing && now() >= renewAt {
			isRenewing = true
			go func() { next <- l.renew() }()
		} else if left := renewAt - now(); !isRenewing && left < nap {
			nap = left
		}
		l.mu.Lock()
		if left := l.until - now(); left < nap {
			nap = left
		}
		l.mu.Unlock()
		select {
		case <-l.over:
		case <-l.client.closed.Done():
			return
		case renewAt = <-next:
			isRenewing = false
		case <-time.After(nap):
		}
	}
}

// renew renews the lock and returns the time of the next renewal. It checks the deadline before it accepts the
// response.
func (l *Lock) renew() time.Duration {
	l.mu.Lock()
	timeout := l.until - now()
	l.mu.Unlock()
	var answer *lockdpb.RenewResponse
	sent, err := l.client.calls.do(l.client.closed, false, timeout, func(ctx context.Context,
		locks lockdpb.LockServiceClient, _ uint32, trailer grpc.CallOption) (err error) {
		answer, err = locks.Renew(ctx, &lockdpb.RenewRequest{Token: l.Token, TtlMs: uint64(l.ttl.Milliseconds())}, trailer)
		return err
	})
	if err != nil {
		return now() + l.ttl/10 // the deadline tells if none succeeds
	}
	if l.Held() {
		l.mu.Lock()
		defer l.mu.Unlock()
		if answer.Outcome != lockdpb.Outcome_RENEWED {
			l.until = now()
		} else if until := deadline(sent, answer.LeaseRemainingMs, 0); until > l.until {
			l.until = until
		}
	}
	return sent + l.ttl/3
}
