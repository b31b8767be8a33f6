package backup

import (
	"context"
	"fmt"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/client"
)

const (
	// The duration of a call depends on the data and on the links, so a call continues while its
	// node answers each probe within Options.Timeout plus probeGrace. A probe waits behind the data
	// on the connection. maxCallTime limits a call even if all probes succeed.
	probeGrace, maxCallTime = 20 * time.Second, 15 * time.Minute

	retryPause = 200 * time.Millisecond
	// avoidFor is how long a node that has failed gets no calls, unless all nodes have failed.
	avoidFor = time.Minute
)

// Cluster provides connections to the members of a cluster. A *client.Client implements it.
type Cluster interface {
	Members() []*api.Member
	ConnTo(node string) (grpc.ClientConnInterface, error)
}

// caller spreads calls over the members of a cluster, and retries them.
type caller struct {
	client  Cluster
	timeout time.Duration

	mu       sync.Mutex // guards the fields below
	turn     int
	failedAt map[string]time.Time // by node name
}

func newCaller(c Cluster, o Options) *caller {
	return &caller{client: c, timeout: o.Timeout, failedAt: map[string]time.Time{}}
}

// nodeError is the error of a call. It unwraps to the gRPC status.
type nodeError struct {
	node string
	err  error
}

func (e *nodeError) Error() string {
	return fmt.Sprintf("node %s: %v", e.node, client.SimplifyRPCError(e.err))
}

func (e *nodeError) Unwrap() error { return e.err }

// callNode runs do once against a node.
func (c *caller) callNode(ctx context.Context, node string, do func(context.Context, api.BackupClient) error) error {
	conn, err := c.client.ConnTo(node)
	if err != nil {
		return &nodeError{node, status.Error(codes.Unavailable, err.Error())}
	}
	err = c.whileAlive(ctx, api.NewBackupClient(conn), do)
	switch {
	case err == nil:
		return nil
	case ctx.Err() != nil:
		return ctx.Err()
	default:
		c.mu.Lock()
		defer c.mu.Unlock()
		c.failedAt[node] = time.Now()
		return &nodeError{node, err}
	}
}

// whileAlive runs do, and cancels it if the node fails a probe.
func (c *caller) whileAlive(ctx context.Context, b api.BackupClient, do func(context.Context, api.BackupClient) error) error {
	ctx, cancel := context.WithTimeout(ctx, maxCallTime)
	defer cancel()
	result := make(chan error, 2) // the first one counts
	var running sync.WaitGroup
	running.Go(func() { result <- do(ctx, b) })
	running.Go(func() { result <- c.probeUntilFailure(ctx, b) })
	err := <-result
	cancel()
	running.Wait()
	return err
}

func (c *caller) probeUntilFailure(ctx context.Context, b api.BackupClient) error {
	for {
		select {
		case <-time.After(c.timeout):
		case <-ctx.Done():
			return status.FromContextError(ctx.Err()).Err()
		}
		if _, err := describe(ctx, b, c.timeout+probeGrace); err != nil && status.Code(err) != codes.ResourceExhausted {
			return err
		}
	}
}

// call runs do against one node after another, until it succeeds or a retry is futile.
func (c *caller) call(ctx context.Context, do func(context.Context, api.BackupClient) error) error {
	var firstFailure time.Time
	var reason error // from a node that answered, if one did
	for {
		node := c.nextNode()
		answered := false
		err := c.callNode(ctx, node, func(ctx context.Context, b api.BackupClient) error {
			if !firstFailure.IsZero() {
				if _, err := describe(ctx, b, c.timeout); err != nil {
					return err
				}
				answered = true
			}
			return do(ctx, b)
		})
		if !isTransient(err) {
			return err
		}
		if answered || reason == nil {
			reason = err
		}
		if firstFailure.IsZero() {
			firstFailure = time.Now()
		} else if time.Since(firstFailure) > 3*c.timeout {
			return reason
		}
		select {
		case <-time.After(retryPause):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// describe returns a node's description of the cluster. A healthy node answers at once.
func describe(ctx context.Context, b api.BackupClient, timeout time.Duration) (*api.PrepareResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return b.Prepare(ctx, &api.PrepareRequest{DescribeOnly: true})
}

func isTransient(err error) bool {
	switch status.Code(err) {
	case codes.Unavailable, codes.DeadlineExceeded, codes.ResourceExhausted, codes.Canceled:
		return true
	}
	return false
}

// nextNode returns the next member that has not failed recently, or else the next member.
func (c *caller) nextNode() string {
	members := c.client.Members()
	c.mu.Lock()
	defer c.mu.Unlock()
	for range members {
		c.turn++
		if name := members[c.turn%len(members)].GetName(); time.Since(c.failedAt[name]) > avoidFor {
			return name
		}
	}
	c.turn++
	if len(members) == 0 {
		return ""
	}
	return members[c.turn%len(members)].GetName()
}
