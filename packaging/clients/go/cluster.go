package lockd

import (
	"fmt"
	"sync"

	"google.golang.org/grpc/codes"

	"lockd/lockdpb"
)

// mismatch is the reason for a failure when most endpoints lead to another cluster than the client's.
const mismatch = "CLUSTER_MISMATCH"

// ownCluster is the first cluster that a client has reached, or its successor after a restore.
type ownCluster struct {
	mu       sync.Mutex
	first    string
	current  string
	reported map[string]string // the latest cluster ID at each endpoint
}

func newOwnCluster(endpoints []string) *ownCluster {
	c := &ownCluster{reported: map[string]string{}}
	for _, address := range endpoints {
		c.reported[address] = ""
	}
	return c
}

// admit returns a failure if the node is in another cluster. A restored cluster takes the place of the original only if
// most endpoints lead to it, because it may be a mere copy.
func (c *ownCluster) admit(address string, node *lockdpb.StatusResponse) *failure {
	c.mu.Lock()
	defer c.mu.Unlock()
	id, count := node.GetClusterId(), 0
	c.reported[address] = id
	for _, each := range c.reported {
		if each == id {
			count++
		}
	}
	hasMajority := id != "" && 2*count > len(c.reported)
	if c.first == "" {
		c.first, c.current = id, id
	} else if hasMajority && isRestoredFrom(node, c.first) {
		c.current = id
	}
	if id == c.current {
		return nil
	} else if id == "" {
		id = "(no ID)"
	}
	message := fmt.Sprintf("the node is in cluster %s, but this client uses only cluster %s", id, c.current)
	if hasMajority {
		return failureOf(codes.FailedPrecondition, mismatch, message)
	}
	return unanswered(message, false)
}

func isRestoredFrom(node *lockdpb.StatusResponse, cluster string) bool {
	for _, id := range node.GetRestoredFrom() {
		if id == cluster {
			return true
		}
	}
	return false
}
