package lockd

import (
	"context"
	"fmt"
	"sync"
	"time"

	"lockd/lockdpb"
)

const maxSleep = time.Second // Timers may stop while the machine sleeps, so the deadline is checked this often.

// Lock is a granted lock. Rely on it only while Held returns true.
type Lock struct {
	Name  string
	Token uint64 // the fencing token, which is greater than that of every earlier grant
	Slots []int  // the numbers of the semaphore's slots that are held, counting from 0

	calls      *calls
	cluster    string // the ID of the cluster that granted the lock
	ttl        time.Duration
	lost       chan struct{}
	over       chan struct{} // closed when the lock is lost or its release begins
	released   chan struct{} // closed once releaseErr is set
	releaseErr error

	mu     sync.Mutex
	until  time.Duration
	isOver bool
}

// newLock starts to renew a granted lock. It returns no lock if the lease has ended or ctx is done.
func newLock(ctx context.Context, w *wait, calls *calls, request *lockdpb.LockRequest, granted reply) (*Lock, error) {
	grant, sent := granted.GetLock(), granted.sent
	l := &Lock{Name: request.Name, Token: grant.Token, calls: calls, ttl: time.Duration(request.TtlMs) * time.Millisecond,
		until: deadline(sent, grant.LeaseRemainingMs, grant.WaitedMs), cluster: granted.cluster,
		lost: make(chan struct{}), over: make(chan struct{}), released: make(chan struct{})}
	for _, want := range grant.Granted {
		for _, slot := range want.HeldSlots {
			l.Slots = append(l.Slots, int(slot))
		}
	}
	var err error
	if l.until-now() < l.ttl/3 { // After a long wait, the allowance for clock drift uses up most of the lease.
		sent, l.until, err = l.extend(ctx, w, calls.timeout)
	}
	if ctx.Err() != nil {
		return nil, ctx.Err()
	}
	if err != nil || now() >= l.until {
		return nil, err
	}
	go l.tend(sent + l.ttl/3)
	return l, nil
}

// Lost returns a channel that is closed when the lock is lost. An expiry is reported before anyone else can acquire
// the lock, and a break at the next renewal. Closing the client counts as a loss.
func (l *Lock) Lost() <-chan struct{} { return l.lost }

// Held reports whether the lock is still held. It checks the clock, so it is correct even after the process was paused.
func (l *Lock) Held() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.check()
}

// check does the work of Held. The caller must hold mu.
func (l *Lock) check() bool {
	if !l.isOver && (now() >= l.until || l.calls.open.Err() != nil) {
		l.isOver, l.releaseErr = true, fmt.Errorf("%s: %w", l.Name, ErrLost)
		close(l.lost)
		close(l.over)
		close(l.released)
	}
	return !l.isOver
}

// Release releases the lock. It returns ErrLost if the lock had already been lost. If ctx is done first, the release
// continues in the background, and Close waits for it. Further calls return the result of the first.
func (l *Lock) Release(ctx context.Context) error {
	l.mu.Lock()
	if l.check() {
		l.isOver = true
		close(l.over)
		end := l.calls.releases.begin(l.calls.timeout)
		go func() {
			defer end()
			l.releaseErr = l.unlock()
			close(l.released)
		}()
	}
	l.mu.Unlock()
	select {
	case <-l.released:
	case <-ctx.Done():
	}
	select {
	case <-l.released:
		return l.releaseErr
	default:
		return ctx.Err()
	}
}

func (l *Lock) unlock() error {
	id, err := l.calls.request(context.Background(), nil)
	if refused, ok := err.(*Refused); ok && refused.Reason == mismatch {
		return fmt.Errorf("%s: %w (%s)", l.Name, ErrLost, refused.Message)
	} else if err != nil {
		return releaseFailed(l.Name, err)
	}
	result, err := l.calls.do(context.Background(), nil, l.calls.timeout, l.cluster, func(uint32) *lockdpb.Operation {
		unlock := &lockdpb.UnlockRequest{Token: l.Token, Name: l.Name, Request: id}
		return &lockdpb.Operation{What: &lockdpb.Operation_Unlock{Unlock: unlock}}
	})
	if err != nil {
		return releaseFailed(l.Name, err)
	}
	if !result.GetUnlock().GetReleased() {
		return fmt.Errorf("%s: %w", l.Name, ErrLost)
	}
	return nil
}

// tend renews the lock, and detects its loss even while a renewal is in progress.
func (l *Lock) tend(renewAt time.Duration) {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	next := make(chan time.Duration, 1)
	for isRenewing := false; l.Held(); {
		if !isRenewing && now() >= renewAt {
			isRenewing = true
			go func() { next <- l.renew(ctx) }()
		}
		sleep := clamp(l.remaining(), 0, maxSleep)
		if !isRenewing {
			sleep = clamp(renewAt-now(), 0, sleep)
		}
		select {
		case <-l.over:
		case <-l.calls.open.Done():
		case renewAt = <-next:
			isRenewing = false
		case <-time.After(sleep):
		}
	}
}

func (l *Lock) remaining() time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.until - now()
}

// renew renews the lock and returns the time of the next renewal. It checks the deadline before it accepts the
// response, so that a late renewal cannot revive a lost lock.
func (l *Lock) renew(ctx context.Context) time.Duration {
	sent, until, err := l.extend(ctx, nil, l.remaining())
	if err != nil {
		return now() + time.Duration(jitter()*float64(l.ttl/10))
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.check() && (until == 0 || until > l.until) {
		l.until = until
	}
	return sent + l.ttl/3
}

// extend sends a renewal, and returns when it was sent and the new deadline. The deadline is 0 if the hold has ended.
func (l *Lock) extend(ctx context.Context, w *wait, timeout time.Duration) (sent, until time.Duration, err error) {
	result, err := l.calls.do(ctx, w, timeout, l.cluster, func(uint32) *lockdpb.Operation {
		renew := &lockdpb.RenewRequest{Token: l.Token, TtlMs: uint64(l.ttl.Milliseconds())}
		return &lockdpb.Operation{What: &lockdpb.Operation_Renew{Renew: renew}}
	})
	if answer := result.GetRenew(); answer.GetOutcome() == lockdpb.Outcome_RENEWED {
		until = deadline(result.sent, answer.LeaseRemainingMs, 0)
	}
	return result.sent, until, err
}
