// Package lockd is a client for lockd, a Raft-replicated lock service. It renews locks in the background.
package lockd

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"
	"unicode/utf8"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/metadata"

	"lockd/lockdpb"
)

const (
	undoWithin = 5 * time.Minute
	undoLinger = time.Second            // A cancellation may delay Close for this long.
	timeToExit = 100 * time.Millisecond // Lock requests fail this long after Close, whose caller may want to exit.
	maxSlots   = 4096
	maxText    = 8192 // Nodes usually have lower limits for each field.
)

// Config holds the nodes' addresses and the caller's credentials. The zero value connects to 127.0.0.1:2080.
type Config struct {
	Endpoints []string      // all nodes, as HOST:PORT
	Token     string        // the access token, if the cluster requires one
	TLS       *tls.Config   // turns on TLS with these settings, such as a client certificate
	Timeout   time.Duration // the timeout of a call, including retries; the default is 10 s
	CAFile    string        // turns on TLS with this CA certificate file (PEM)
}

// Client is safe for use by many goroutines.
type Client struct {
	calls   *calls
	close   context.CancelFunc
	owner   string // the default owner
	pending *pending

	mayFail       <-chan struct{} // closed once the caller of Close has had time to exit
	allowFailures context.CancelFunc
}

// Open returns a client, which connects on its first call.
func Open(config Config) (*Client, error) {
	transport, err := config.transport()
	if err != nil {
		return nil, err
	}
	alive := grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: 10 * time.Second, Timeout: 5 * time.Second})
	c := &calls{options: []grpc.DialOption{transport, alive, grpc.WithNoProxy()}, timeout: config.Timeout}
	if c.timeout == 0 {
		c.timeout = 10 * time.Second
	}
	if c.endpoints = append(c.endpoints, config.Endpoints...); len(c.endpoints) == 0 {
		c.endpoints = []string{"127.0.0.1:2080"}
	}
	for i := range c.endpoints { // Shuffling spreads clients over the nodes.
		j := random(i + 1)
		c.endpoints[i], c.endpoints[j] = c.endpoints[j], c.endpoints[i]
	}
	c.own = newOwnCluster(c.endpoints)
	open, cancel := context.WithCancel(context.Background())
	if c.open = open; config.Token != "" {
		c.open = metadata.AppendToOutgoingContext(open, "authorization", "Bearer "+strings.TrimSpace(config.Token))
	}
	requests := &pending{ids: map[*lockdpb.RequestId]bool{}}
	exiting, allowFailures := context.WithCancel(context.Background())
	return &Client{c, cancel, defaultOwner(), requests, exiting.Done(), allowFailures}, nil
}

func (config Config) transport() (grpc.DialOption, error) {
	settings := config.TLS.Clone()
	if config.CAFile != "" {
		pem, err := os.ReadFile(config.CAFile)
		if err != nil {
			return nil, fmt.Errorf("CAFile: %w", err)
		}
		if settings == nil {
			settings = &tls.Config{}
		}
		if settings.RootCAs = x509.NewCertPool(); !settings.RootCAs.AppendCertsFromPEM(pem) {
			return nil, fmt.Errorf("CAFile: %s contains no PEM certificate", config.CAFile)
		}
	}
	if settings == nil {
		return grpc.WithInsecure(), nil
	}
	return grpc.WithTransportCredentials(credentials.NewTLS(settings)), nil
}

// Close waits up to the timeout for releases that are under way, and then ends all calls and renewals. Locks that are
// still held are reported as lost, and expire with their leases. Waiting requests fail shortly after Close returns.
func (c *Client) Close() {
	c.pending.close(c.undo) // A release may pass its lock to one of these requests.
	c.calls.releases.await()
	c.close()
	time.AfterFunc(timeToExit, c.allowFailures)
}

// awaitClose delays the failure of a lock request while the client is closing, unless ctx is done.
func (c *Client) awaitClose(ctx context.Context) {
	if c.pending.hasClosed() {
		select {
		case <-c.mayFail:
		case <-ctx.Done():
		}
	}
}

// Options configures one lock. Setting Slots or Take makes it a semaphore.
type Options struct {
	TTL    time.Duration // how long the lock lasts without a renewal; the default is 30 s
	Shared bool          // takes a shared lock instead of an exclusive one
	Owner  string        // a label that shows others who holds the lock; the default is user@host:pid
	Reason string        // why the lock is held
	Slots  int           // the number of slots that the semaphore has; the default is the size that an admin has set
	Take   int           // the number of slots to take; the default is 1
}

// request checks the options and turns them into a request. One oversized or malformed message would end the stream
// that all calls share.
func (o Options) request(name string, waitMs int64) (*lockdpb.LockRequest, error) {
	if o.TTL == 0 {
		o.TTL = 30 * time.Second
	}
	mode, problem := lockdpb.Mode_EXCLUSIVE, ""
	if o.Slots != 0 || o.Take != 0 {
		mode = lockdpb.Mode_SLOTS
	} else if o.Shared {
		mode = lockdpb.Mode_SHARED
	}
	switch {
	case len(name)+len(o.Owner)+len(o.Reason) > maxText:
		problem = fmt.Sprint("the name, Owner and Reason must not exceed ", maxText, " bytes in total")
	case !utf8.ValidString(name) || !utf8.ValidString(o.Owner) || !utf8.ValidString(o.Reason):
		problem = "the name, Owner and Reason must be valid UTF-8"
	case o.TTL < time.Millisecond:
		problem = "TTL must be at least a millisecond"
	case o.Slots < 0 || o.Slots > maxSlots || o.Take < 0 || o.Take > maxSlots:
		problem = fmt.Sprint("Slots and Take must be from 0 to ", maxSlots)
	case o.Shared && mode == lockdpb.Mode_SLOTS:
		problem = "Shared cannot be combined with Slots or Take"
	default:
		return &lockdpb.LockRequest{Name: name, Mode: mode, TtlMs: uint64(o.TTL.Milliseconds()), Owner: o.Owner,
			Reason: o.Reason, WaitMs: waitMs, Slots: uint32(o.Slots), Take: uint32(o.Take), InUse: true}, nil
	}
	return nil, &Refused{"INVALID_ARGUMENT", problem}
}

// Lock waits for the lock until ctx is done. Once granted, the lock is renewed until it is released or lost, even after
// ctx is done.
//
// The wait outlasts outages once a node has queued it, or if ctx has a deadline and the client has ever reached a node.
// If the deadline passes in an outage that has lasted longer than the timeout, Lock returns ErrUnavailable or
// ErrUnknown instead of the context's error.
func (c *Client) Lock(ctx context.Context, name string, options Options) (*Lock, error) {
	_, isLimited := ctx.Deadline()
	w := &wait{isLimited: isLimited}
	for {
		lock, err := c.acquire(ctx, w, name, options)
		if errors.Is(err, context.DeadlineExceeded) && w.isInOutage() {
			return nil, w.failure
		}
		if lock != nil || err != nil {
			return lock, err
		}
	}
}

// TryLock acquires the lock without waiting. It returns ErrHeld if the lock is not free.
func (c *Client) TryLock(ctx context.Context, name string, options Options) (*Lock, error) {
	for tries := 0; tries < 3; tries++ {
		lock, err := c.acquire(ctx, nil, name, options)
		if lock != nil || err != nil {
			return lock, err
		}
	}
	return nil, fmt.Errorf("%s: %w", name, ErrLost)
}

// Do runs work under the lock, and releases the lock even if work panics. If the lock is lost, work's context is
// cancelled and Do returns ErrLost.
func (c *Client) Do(ctx context.Context, name string, options Options, work func(context.Context, *Lock) error) (
	err error) {
	lock, err := c.Lock(ctx, name, options)
	if err != nil {
		return err
	}
	within, cancel := context.WithCancel(ctx)
	defer func() {
		cancel()
		if released := lock.Release(context.Background()); err == nil || errors.Is(released, ErrLost) {
			err = released
		}
	}()
	go func() {
		select {
		case <-lock.Lost():
			cancel()
		case <-within.Done():
		}
	}()
	return work(within, lock)
}

// acquire returns neither a lock nor an error if the request was withdrawn or its lease has already expired. The
// caller can then send a new request.
func (c *Client) acquire(ctx context.Context, w *wait, name string, options Options) (_ *Lock, err error) {
	defer func() {
		if err != nil {
			c.awaitClose(ctx)
		}
	}()
	if options.Owner == "" {
		options.Owner = c.owner
	}
	waitMs := int64(0)
	if w != nil {
		waitMs = -1
	}
	message, err := options.request(name, waitMs)
	if err != nil {
		return nil, err
	}
	id, err := c.calls.request(ctx, w)
	if err != nil {
		return nil, err
	}
	if !c.pending.add(id) {
		return nil, fmt.Errorf("%w (the client is closed)", ErrUnavailable)
	}
	result, err := c.calls.do(ctx, w, c.calls.timeout, anyCluster, func(attempt uint32) *lockdpb.Operation {
		numbered, _ := options.request(name, waitMs) // The stream may still be encoding the previous attempt.
		numbered.Request, numbered.Attempt = id, attempt
		return &lockdpb.Operation{What: &lockdpb.Operation_Lock{Lock: numbered}}
	})
	if errors.Is(err, ErrUnknown) {
		c.undo(id)
	}
	if !c.pending.claim(id) {
		result = reply{}
		err = fmt.Errorf("%w (the client is closed)", ErrUnknown)
	}
	switch answer := result.GetLock(); {
	case w.needsNewRequest(err), answer.GetOutcome() == lockdpb.Outcome_LOST, err != nil && ctx.Err() != nil:
		return nil, ctx.Err()
	case err != nil:
		return nil, err
	case answer.GetOutcome() == lockdpb.Outcome_TOO_FEW_SLOTS:
		return nil, &Refused{"TOO_FEW_SLOTS", name + " has fewer slots than the request takes, or has no size"}
	case !answer.GetAcquired():
		return nil, fmt.Errorf("%s: %w: %s", name, ErrHeld, owners(answer.GetHolders()))
	}
	lock, err := newLock(ctx, w, c.calls, message, result)
	if lock == nil {
		c.undo(id)
	}
	return lock, err
}

// undo cancels the request in the background. If that fails, any lock that it acquired expires with its lease.
func (c *Client) undo(id *lockdpb.RequestId) {
	end := c.calls.releases.begin(undoLinger)
	go func() {
		defer end()
		c.calls.do(context.Background(), nil, undoWithin, anyCluster, func(uint32) *lockdpb.Operation {
			return &lockdpb.Operation{What: &lockdpb.Operation_Cancel{Cancel: &lockdpb.CancelRequest{Request: id}}}
		})
	}()
}

func owners(holders []*lockdpb.Holder) string {
	var found []string
	for _, holder := range holders {
		found = append(found, holder.Owner)
	}
	return strings.Join(found, ", ")
}
