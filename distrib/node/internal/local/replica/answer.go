package replica

import (
	"errors"
	"fmt"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
)

// Answer returns the reply to a coordinator's read. It ignores q.HintFor and q.AllowIncomplete. A
// key without a register costs the same whatever q.Acceptor is.
func (r *Replica) Answer(q *core.ReadRequest) (*core.ReadReply, error) {
	if r.store.isOrphan(q.Key) {
		return nil, errNamespaceDropped
	}
	var h core.Head
	var err error
	if q.OmitValues || q.Digest {
		if h, err = r.Versions.readVersions(q.Key); err != nil {
			return nil, fmt.Errorf("read versions of %q: %w", q.Key, err)
		}
	} else if h, err = r.getWithin(q.Key, q.MaxBytes); err != nil {
		if withheld, ok := errors.AsType[*core.WithheldError](err); ok {
			return &core.ReadReply{Withheld: withheld.Bytes}, nil
		}
		return nil, err
	}
	reply := &core.ReadReply{}
	switch {
	case q.OmitValues:
		reply.Record = clearValues(h.Record)
	case q.Digest:
		reply.Dots = vclock.Dots(h.Record)
	default:
		reply.Record = h.Record
	}
	reply.HasRegister = h.HasRegister
	if h.HasRegister && q.Acceptor != core.AcceptorIgnored {
		if reply.Acceptor, err = r.acceptorStatus(q, &h); err != nil {
			return nil, fmt.Errorf("read register state of %q: %w", q.Key, err)
		}
	}
	return reply, nil
}

// clearValues removes the bytes of the values from record, and returns it.
func clearValues(record core.Record) core.Record {
	for i := range record {
		record[i].Value.Data = nil
	}
	return record
}

// acceptorStatus compares the record in h with the value that the node has accepted for q.Key. The
// value may be later than the record. That can only add unlearned versions.
func (r *Replica) acceptorStatus(q *core.ReadRequest, h *core.Head) (status core.AcceptorStatus, err error) {
	if ballot, err := r.coveredBallot(q, h); err != nil || ballot != [4]uint64{} {
		return core.AcceptorStatus{Ballot: ballot}, err
	}
	var state register.State
	inlinedSince := false
	if h.Register != nil {
		state, err = r.store.decodeInline(q.Key, h)
	} else {
		state, inlinedSince, err = r.store.readSeparate(q.Key)
	}
	if inlinedSince {
		state, err = r.Register(q.Key)
	}
	status.Ballot = statusBallot(state.Accepted)
	for i := range state.Value.Record {
		if dot := state.Value.Record[i].Dot; !vclock.Covers(h.Record, dot) {
			status.Unlearned = append(status.Unlearned, dot)
		}
	}
	return status, err
}

// coveredBallot returns core.Head.Covered for the record in h, or zero if the index lacks it.
func (r *Replica) coveredBallot(q *core.ReadRequest, h *core.Head) ([4]uint64, error) {
	if h.Register != nil || q.OmitValues || q.Digest { // the index has nothing to add
		return h.Covered, nil
	}
	entry, found, err := r.Versions.readIndex(q.Key)
	if !found || !vclock.SameVersions(entry.Record, h.Record) { // a write may have replaced h
		return [4]uint64{}, err
	}
	return entry.Covered, nil
}

func statusBallot(b register.Ballot) [4]uint64 {
	return [4]uint64{b.Epoch, uint64(b.Time), b.Node, b.Incarnation}
}
