package lockd

import (
	"sync"
	"time"
)

const (
	rateBound = 0.01 // The rates of two clocks may differ by this fraction.
	margin    = 50 * time.Millisecond
	wallTick  = 20 * time.Millisecond // The wall clock may lag by this much without having been set back.
)

var started = time.Now()

var clock struct {
	sync.Mutex
	offset time.Duration // how far the wall clock is ahead of the monotonic clock
	slept  time.Duration // the sum of all increases of offset
}

// now reads the clock for leases. It is the monotonic clock plus the time that the machine has slept, which shows as a
// jump of the wall clock. A wall clock that is set forward ends leases early, and one that is set back has no effect.
func now() time.Duration {
	clock.Lock()
	defer clock.Unlock()
	// The wall clock is read between two monotonic readings, so that a pause of this thread is not taken for a jump.
	before := time.Since(started)
	wall := time.Now().Round(0).Sub(started.Round(0))
	after := time.Since(started)
	if offset := wall - after; offset > clock.offset {
		clock.slept += offset - clock.offset
		clock.offset = offset
	} else if wall-before < clock.offset-wallTick {
		clock.offset = offset
	}
	return after + clock.slept
}

// deadline returns the earliest time at which a lease can expire, given when its request was sent and the times in the
// response.
func deadline(sent time.Duration, leftMs, waitedMs uint64) time.Duration {
	span := time.Duration(leftMs+waitedMs) * time.Millisecond
	return sent + span - time.Duration(2*rateBound*float64(span)) - margin
}

func clamp(value, least, most time.Duration) time.Duration {
	if value > most {
		value = most
	}
	if value < least {
		return least
	}
	return value
}
