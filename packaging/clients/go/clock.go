package lockd

import (
	"sync"
	"time"
)

const (
	rateBound = 0.01 // by how much the rates of two clocks may differ
	margin    = 50 * time.Millisecond
)

var clock = struct {
	sync.Mutex
	last  time.Time
	value time.Duration
}{last: time.Now()}

// now reads the clock for leases, which advances by whichever clock has advanced further. The monotonic clock stops
// while the machine sleeps, and the wall clock may be set back. A wall clock that is set forward ends leases early,
// never late.
func now() time.Duration {
	clock.Lock()
	defer clock.Unlock()
	read := time.Now()
	steady, wall := read.Sub(clock.last), read.Round(0).Sub(clock.last.Round(0))
	if wall > steady {
		steady = wall
	}
	if steady > 0 {
		clock.value += steady
	}
	clock.last = read
	return clock.value
}

// deadline returns the earliest time at which a lease can expire, given when its request was sent and the times in the
// response.
func deadline(sent time.Duration, leftMs, waitedMs uint64) time.Duration {
	span := time.Duration(leftMs+waitedMs) * time.Millisecond
	return sent + span - time.Duration(2*rateBound*float64(span)) - margin
}
