package lockd

import (
	"sync"

	"lockd/lockdpb"
)

// pending tracks the lock requests that have no response yet. Each is either cancelled by Close or used by its caller,
// but never both.
type pending struct {
	mu       sync.Mutex
	ids      map[*lockdpb.RequestId]bool
	isClosed bool
}

// add records a request, and reports whether it may be sent.
func (p *pending) add(id *lockdpb.RequestId) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.isClosed {
		p.ids[id] = true
	}
	return !p.isClosed
}

// claim forgets a request, and reports whether its response may be used.
func (p *pending) claim(id *lockdpb.RequestId) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.ids, id)
	return !p.isClosed
}

// hasClosed reports whether close has been called.
func (p *pending) hasClosed() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.isClosed
}

// close cancels all requests, and refuses new ones.
func (p *pending) close(cancel func(*lockdpb.RequestId)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.isClosed = true
	for id := range p.ids {
		cancel(id)
	}
}
