package service

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"

	"google.golang.org/grpc/codes"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/flow/admission"
)

const (
	// batchConcurrency is the number of a batch's operations that run at a time.
	batchConcurrency = 16
	// maxBatchResponseBytes limits the response to a BatchGet. Gets beyond the limit fail with
	// TOO_LARGE.
	maxBatchResponseBytes = 64 << 20
)

// batchGet runs the gets. If their results do not fit in memory, it drops them all, waits for their
// total size and runs them again. Waiting while holding some results could deadlock two batches.
func (s *Server) batchGet(ctx context.Context, q *api.BatchGetRequest, memory *admission.Reservation) (*api.BatchGetResponse, *api.Failure) {
	for {
		b := &batchMemory{memory: memory}
		results, f := s.batch("gets", len(q.GetGets()), func(i int) *api.SessionResponse {
			return s.runAdmitted(ctx, q.GetGets()[i], limits{}, func() *api.SessionResponse {
				return b.get(func(reserved int) *call { return runCall(ctx, s, (*call).get, q.GetGets()[i], reserved) })
			})
		})
		if !b.short {
			return &api.BatchGetResponse{Results: results}, f
		}
		// The margin avoids another run if the results grow a little.
		if err := waitForMemory(ctx, memory, b.needed+b.needed/8, q.SizeVT()); err != nil {
			return nil, s.rejection(err)
		}
	}
}

// batchMemory reserves the memory for the results of one run of a batch.
type batchMemory struct {
	mu     sync.Mutex // guards the fields below
	memory *admission.Reservation
	total  int  // the size of all results, including those beyond maxBatchResponseBytes
	needed int  // the size of the results within that limit
	short  bool // a result did not fit in memory
}

// get returns the result of one get, which run executes.
func (b *batchMemory) get(run func(reserved int) *call) *api.SessionResponse {
	if total, _ := b.add(0, 0); total > maxBatchResponseBytes {
		return failureResponse(0, tooLarge(total))
	}
	for counted := 0; ; {
		c := run(counted)
		if counted > 0 && c.withheld == 0 {
			return &c.response
		}
		size := max(c.withheld, messageBytes(&c.response))
		switch total, fits := b.add(size-counted, size); {
		case exceedsBatch(total, size):
			return failureResponse(0, tooLarge(total))
		case !fits:
			return &api.SessionResponse{} // batchGet discards it
		case c.withheld == 0:
			return &c.response
		}
		counted = size
	}
}

// add counts more bytes of a result of the given size. It returns the new total, and whether all
// results so far fit in memory.
func (b *batchMemory) add(more, size int) (total int, fits bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.total += more
	if !exceedsBatch(b.total, size) {
		b.needed += more
	}
	b.short = b.short || !b.memory.TryGrow(b.needed)
	return b.total, !b.short
}

// admits reports whether the failure of a put may include the key's current state.
func (b *batchMemory) admits(current *api.GetResponse) bool {
	size := current.SizeVT()
	if size > maxStatusDetailBytes {
		return false
	}
	_, fits := b.add(size, size)
	return fits
}

// exceedsBatch reports whether a result that brings its batch to total bytes must fail. The first
// result may exceed the limit, so that every key can be read.
func exceedsBatch(total, size int) bool { return total > maxBatchResponseBytes && total > size }

func tooManyKeys(field string, n int) *api.Failure {
	return &api.Failure{
		Code: uint32(codes.InvalidArgument), Outcome: api.Failure_FAILED, Reason: api.ReasonInvalidArgument,
		Message: fmt.Sprintf("batch: %s: %d keys, the limit is %d", field, n, api.MaxBatchKeys),
	}
}

func tooLarge(n int) *api.Failure {
	return &api.Failure{
		Code: uint32(codes.ResourceExhausted), Outcome: api.Failure_FAILED, Reason: api.ReasonTooLarge,
		Message: fmt.Sprintf("batch: the results so far total %d bytes, the limit is %d", n, maxBatchResponseBytes), Suggestion: "a batch with fewer keys",
	}
}

// batchPut runs the puts concurrently, except that each waits for the previous put of its key.
func (s *Server) batchPut(ctx context.Context, q *api.BatchPutRequest, memory *admission.Reservation) (*api.BatchPutResponse, *api.Failure) {
	n := min(len(q.GetPuts()), api.MaxBatchKeys)
	previous, done := make([]chan struct{}, n), make([]chan struct{}, n)
	latest := make(map[[2]string]chan struct{}, n)
	for i, p := range q.GetPuts()[:n] {
		key := [2]string{p.GetNamespace(), string(p.GetKey())}
		previous[i], done[i] = latest[key], make(chan struct{})
		latest[key] = done[i]
	}
	mismatches := &batchMemory{memory: memory, needed: memory.Bytes()}
	results, f := s.batch("puts", len(q.GetPuts()), func(i int) *api.SessionResponse {
		defer close(done[i])
		if previous[i] != nil {
			<-previous[i] // batch starts the puts in order, so that one is running or done
		}
		p := q.GetPuts()[i]
		r := s.runAdmitted(ctx, p, limits{}, func() *api.SessionResponse { return &runCall(ctx, s, (*call).put, p, 0).response })
		if f := r.GetFailure(); f.GetCurrent() != nil && !mismatches.admits(f.Current) {
			f.Current = nil
		}
		return r
	})
	return &api.BatchPutResponse{Results: results}, f
}

// batch calls do for each index below n, batchConcurrency at a time, and returns the results.
func (s *Server) batch(field string, n int, do func(i int) *api.SessionResponse) ([]*api.SessionResponse, *api.Failure) {
	if n > api.MaxBatchKeys {
		return nil, tooManyKeys(field, n)
	}
	results := make([]*api.SessionResponse, n)
	var next atomic.Int64
	var all sync.WaitGroup
	for range min(n, batchConcurrency) {
		all.Go(func() {
			for i := next.Add(1) - 1; i < int64(n); i = next.Add(1) - 1 {
				results[i] = do(int(i))
				results[i].Id = uint64(i)
			}
		})
	}
	all.Wait()
	return results, nil
}
