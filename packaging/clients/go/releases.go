package lockd

import (
	"context"
	"sync"
	"time"
)

// releases tracks the releases and cancellations that are under way, so that Close can wait for them.
type releases struct {
	underWay sync.Map // Each key is a context that is done once Close need not wait for its release.
}

// begin records a release that may delay Close for as long as limit. Call the result when the release has ended.
func (r *releases) begin(limit time.Duration) (end func()) {
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	r.underWay.Store(ctx, nil)
	return func() {
		cancel()
		r.underWay.Delete(ctx)
	}
}

// await waits for the releases that have begun so far.
func (r *releases) await() {
	var begun []context.Context
	r.underWay.Range(func(key, _ interface{}) bool {
		begun = append(begun, key.(context.Context))
		return true
	})
	for _, ctx := range begun {
		<-ctx.Done()
	}
}
