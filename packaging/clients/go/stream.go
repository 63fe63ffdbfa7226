package lockd

import (
	"context"
	"runtime"
	"sync"
	"time"

	"github.com/golang/protobuf/proto"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"lockd/lockdpb"
)

const (
	batchBytes = 12 << 10 // Every node accepts messages of 16 KiB.
	clockFresh = time.Minute
	pingAfter  = 0.6 // A silent node is pinged after this share of the time for which it may be silent.
	pingID     = 0
)

// stream is a connection to one node, with a Stream call that carries all operations. It is never reopened.
type stream struct {
	address string
	opened  time.Duration
	cancel  context.CancelFunc
	wake    chan struct{} // tells the writer that the outbox is not empty
	ready   chan struct{} // closed once the node has reported a leader of the client's cluster
	ended   chan struct{} // closed once cause and endedAt are set
	cause   *failure
	endedAt time.Duration
	node    *lockdpb.StatusResponse // the node's first status, which is set before ready is closed

	mu        sync.Mutex
	outbox    []*lockdpb.Operation
	pending   map[uint64]chan *lockdpb.Result
	lastID    uint64
	received  uint64 // the number of messages from the node
	clockMs   uint64
	clockRead time.Duration
	isPinged  bool
	pingSent  time.Duration
	roundTrip time.Duration // how long the latest ping took, including the handshakes if it was the first
}

// openStream starts to connect to a node in the background. The stream ends when ctx is done.
func openStream(ctx context.Context, address string, options []grpc.DialOption, own *ownCluster) *stream {
	ctx, cancel := context.WithCancel(ctx)
	s := &stream{address: address, opened: now(), cancel: cancel, wake: make(chan struct{}, 1),
		ready: make(chan struct{}), ended: make(chan struct{}), pending: map[uint64]chan *lockdpb.Result{}}
	s.ping()
	go func() { s.end(s.run(ctx, options, own)) }()
	return s
}

func statusOperation(uint32) *lockdpb.Operation {
	return &lockdpb.Operation{What: &lockdpb.Operation_Status{Status: &lockdpb.StatusRequest{}}}
}

// awaitReady waits until the node has reported a leader.
func (s *stream) awaitReady(ctx context.Context, patience time.Duration) *failure {
	if s.hasEnded() {
		return s.cause
	}
	timer := time.NewTimer(patience)
	defer timer.Stop()
	select {
	case <-s.ready:
		return nil
	case <-s.ended:
		return s.cause
	case <-ctx.Done():
		return unanswered(ctx.Err().Error(), false)
	case <-timer.C:
		return s.end(unanswered("the node did not respond", false))
	}
}

// exchange sends an operation and returns its result. It ends the stream if the node sends nothing at all for as long
// as patience, despite a ping. A node that is merely slow has until end, and a queued request has no time limit.
func (s *stream) exchange(ctx context.Context, operation *lockdpb.Operation, patience, end time.Duration) (
	result *lockdpb.Result, wasQueued bool, failed *failure) {
	received := s.messagesReceived()
	results := s.send(operation)
	defer s.forget(operation.Id)
	untilPing := time.Duration(pingAfter * float64(patience))
	timer := time.NewTimer(untilPing)
	defer timer.Stop()
	for ticks, hasPinged := timer.C, false; ; {
		select {
		case result = <-results:
			if result == nil {
				return nil, wasQueued, unanswered(s.cause.Message, true)
			}
			if result.GetLock().GetOutcome() == lockdpb.Outcome_QUEUED {
				wasQueued, ticks = true, nil
				continue
			}
			if failed = failureIn(result); failed != nil && failed.canRetry {
				s.end(unanswered(failed.Message, false))
			}
			return result, wasQueued, failed
		case <-ctx.Done():
			return nil, wasQueued, unanswered(ctx.Err().Error(), true)
		case <-ticks:
			before := received
			received = s.messagesReceived()
			switch {
			case received == before && hasPinged:
				s.end(unanswered("the node did not respond", false))
			case now() >= end:
				return nil, false, unanswered("the call timed out", true)
			case received == before:
				hasPinged = true
				s.ping()
				timer.Reset(patience - untilPing)
			default:
				hasPinged = false
				timer.Reset(clamp(end-now(), 0, untilPing))
			}
		}
	}
}

// ping asks for the node's status, unless a ping is pending. The stream ends if the node cannot commit.
func (s *stream) ping() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.isPinged {
		s.isPinged, s.pingSent = true, now()
		s.enqueue(pingID, statusOperation(0))
	}
}

// allowForRoundTrips extends a time limit for a node whose responses are known to be slow.
func (s *stream) allowForRoundTrips(limit time.Duration) time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	if limit < 3*s.roundTrip {
		return 3 * s.roundTrip
	}
	return limit
}

// clock returns the cluster clock, if the node has reported it recently.
func (s *stream) clock() (uint64, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.clockMs, s.cause == nil && s.clockRead != 0 && now()-s.clockRead < clockFresh
}

// end closes the connection and fails the pending operations. It returns the first cause that it was given.
func (s *stream) end(cause *failure) *failure {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.cause == nil {
		s.cause, s.endedAt = cause, now()
		close(s.ended)
		s.cancel()
		for _, results := range s.pending {
			close(results)
		}
		s.pending = nil
	}
	return s.cause
}

func (s *stream) hasEnded() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.cause != nil
}

// send queues an operation, and returns a channel for its results, which is closed if the stream ends.
func (s *stream) send(operation *lockdpb.Operation) <-chan *lockdpb.Result {
	results := make(chan *lockdpb.Result, 2) // There is room for QUEUED and the final result.
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.cause != nil {
		close(results)
		return results
	}
	s.lastID++
	s.pending[s.lastID] = results
	s.enqueue(s.lastID, operation)
	return results
}

// enqueue hands an operation to the writer. The caller must hold mu.
func (s *stream) enqueue(id uint64, operation *lockdpb.Operation) {
	operation.Id = id
	s.outbox = append(s.outbox, operation)
	select {
	case s.wake <- struct{}{}:
	default:
	}
}

func (s *stream) forget(id uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.pending, id)
}

func (s *stream) messagesReceived() uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.received
}

// run connects to the node and delivers results until the stream fails.
func (s *stream) run(ctx context.Context, options []grpc.DialOption, own *ownCluster) *failure {
	conn, err := grpc.Dial(s.address, options...)
	if err != nil {
		return unanswered(err.Error(), false)
	}
	defer conn.Close()
	call, err := lockdpb.NewLockServiceClient(conn).Stream(ctx)
	if err != nil {
		return unanswered(err.Error(), false)
	}
	go s.write(call)
	for isFirst := true; ; isFirst = false {
		response, err := call.Recv()
		if err != nil {
			return streamFailure(status.Convert(err), call.Trailer().Get("lockd-reason"))
		}
		for _, result := range response.Results {
			if result.Id != pingID {
				continue
			}
			if failed := failureIn(result); failed != nil {
				return failed
			}
			if isFirst {
				s.node = result.GetStatus()
			}
		}
		if isFirst {
			if failed := own.admit(s.address, s.node); failed != nil {
				return failed
			}
		}
		s.deliver(response.Results)
		if isFirst {
			close(s.ready)
		}
	}
}

func (s *stream) deliver(results []*lockdpb.Result) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.received++
	for _, result := range results {
		if report := result.GetStatus(); isReady(report) {
			s.clockMs, s.clockRead = report.ClockMs, now()
		}
		if result.Id == pingID {
			s.isPinged, s.roundTrip = false, now()-s.pingSent
		}
		select {
		case s.pending[result.Id] <- result:
		default: // The caller has given up.
		}
	}
}

// write sends the operations in the outbox, several in each message. If that fails, run gets the error.
func (s *stream) write(call lockdpb.LockService_StreamClient) {
	for {
		select {
		case <-s.ended:
			return
		case <-s.wake:
		}
		runtime.Gosched() // Goroutines that were woken by the same response can add their operations to this batch.
		s.mu.Lock()
		operations := s.outbox
		s.outbox = nil
		s.mu.Unlock()
		for len(operations) > 0 {
			count := 1
			for size := proto.Size(operations[0]); count < len(operations); count++ {
				if size += proto.Size(operations[count]); size > batchBytes {
					break
				}
			}
			if call.Send(&lockdpb.StreamRequest{Operations: operations[:count]}) != nil {
				return
			}
			operations = operations[count:]
		}
	}
}

// serves reports whether the node is in the given cluster, or in one restored from it. An empty ID matches any node.
func (s *stream) serves(cluster string) bool {
	return cluster == "" || cluster == s.node.GetClusterId() || isRestoredFrom(s.node, cluster)
}

// isReady reports whether a node has a leader and a cluster ID, which a new cluster gets just after its first election.
func isReady(report *lockdpb.StatusResponse) bool {
	return report.GetLeaderId() != 0 && report.GetClusterId() != ""
}

func failureIn(result *lockdpb.Result) *failure {
	if err := result.GetError(); err != nil {
		return failureOf(codes.Code(err.Code), err.Reason, err.Message)
	}
	if report := result.GetStatus(); report != nil && report.MachineVersion < 14 {
		message := "the node is older than lockd 0.21: upgrade the cluster first"
		return unanswered(message, false)
	} else if report != nil && !isReady(report) {
		return failureOf(codes.Unavailable, "NO_LEADER", "the node knows no leader")
	} else if report.GetStalled() {
		return unanswered("the node has stalled", false)
	}
	return nil
}

// streamFailure classifies the error that ended a stream, for the calls that had not sent anything on it.
// Unimplemented is no refusal, because gRPC reports it for the 404 of a proxy that has no route to a node.
func streamFailure(ended *status.Status, reasons []string) *failure {
	switch ended.Code() {
	case codes.Unauthenticated, codes.PermissionDenied:
		return failureOf(ended.Code(), append(reasons, "")[0], ended.Message())
	}
	return unanswered(ended.Message(), false)
}
