package service

import (
	"slices"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/node/internal/monitor/observe"
)

// recordMetrics records the latency and outcome of request q, which arrived at since. f is nil if
// the request succeeded.
func (s *Server) recordMetrics(q any, f *api.Failure, since time.Time) {
	if s.opts.Operations != nil {
		kind, level := kindOf(q)
		s.opts.Operations.Done(kind, level, outcomeOf(f), time.Since(since))
	}
}

// kindOf returns the metric labels of a request. A batch has the level of its first operation.
func kindOf(q any) (observe.Kind, observe.Level) {
	switch q := q.(type) {
	case *api.SessionRequest:
		return kindOf(operationOf(q))
	case *api.GetRequest:
		return observe.Get, levelOf(q.GetLevel())
	case *api.PutRequest:
		return observe.Put, levelOf(q.GetLevel())
	case *api.DeleteRequest:
		return observe.Delete, levelOf(q.GetLevel())
	case *api.CompareAndSwapRequest:
		return observe.CompareAndSwap, observe.Linearizable
	case *api.BatchGetRequest:
		if len(q.GetGets()) > 0 {
			return observe.BatchGet, levelOf(q.GetGets()[0].GetLevel())
		}
		return observe.BatchGet, observe.Quorum
	case *api.BatchPutRequest:
		if len(q.GetPuts()) > 0 {
			return observe.BatchPut, levelOf(q.GetPuts()[0].GetLevel())
		}
		return observe.BatchPut, observe.Quorum
	case *api.TxnRequest:
		return txnKind(slices.ContainsFunc(q.GetItems(), hasWrite)), observe.Linearizable
	case *Transaction:
		return txnKind(q.MayWrite), observe.Linearizable
	case *api.ScanRequest:
		return observe.Scan, levelOf(q.GetLevel())
	case *api.ReserveRequest:
		return observe.Reserve, levelOf(q.GetLevel())
	}
	return observe.OpStatus, observe.Linearizable
}

func txnKind(mayWrite bool) observe.Kind {
	if mayWrite {
		return observe.Txn
	}
	return observe.ReadTxn
}

func levelOf(l *api.Level) observe.Level {
	switch {
	case linearizable(l):
		return observe.Linearizable
	case l.GetNodes() != 0:
		return observe.Nodes
	case l.GetConsistency() == api.Consistency_ONE:
		return observe.One
	case l.GetConsistency() == api.Consistency_ALL:
		return observe.All
	}
	return observe.Quorum
}

func outcomeOf(f *api.Failure) observe.Outcome {
	switch {
	case f == nil:
		return observe.OK
	case f.Code == uint32(codes.InvalidArgument):
		return observe.Invalid
	case f.Outcome == api.Failure_UNKNOWN:
		return observe.Unknown
	case f.Reason == api.ReasonOverloaded:
		return observe.Overloaded
	}
	return observe.Failed
}

// worstFailure returns the failure to record for a response. For a batch, it prefers a key with an
// unknown outcome to any other failure.
func worstFailure(response any, f *api.Failure) *api.Failure {
	var results []*api.SessionResponse
	switch a := response.(type) {
	case *api.BatchGetResponse:
		results = a.GetResults()
	case *api.BatchPutResponse:
		results = a.GetResults()
	}
	for _, r := range results {
		if g := r.GetFailure(); f == nil || g.GetOutcome() == api.Failure_UNKNOWN {
			f = g
		}
	}
	return f
}
