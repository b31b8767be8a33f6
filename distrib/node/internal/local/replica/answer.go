package replica

import (
	"errors"
	"fmt"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
)

// Answer returns the reply to a coordinator's read. It ignores q.HintFor and q.AllowIncomplete. A
// digest of a recently written key is usually served from memory. A key without a register costs
// the same whatever q.Acceptor is.
func (r *Replica) Answer(q *core.ReadRequest) (*core.ReadReply, error) {
	if r.isOrphan(q.Key) {
		return nil, errNamespaceDropped
	}
	var h core.Head
	var err error
	reply := &core.ReadReply{}
	if q.OmitValues {
		if h, err = r.readHead(r.headKey(q.Key)); err != nil {
			return nil, fmt.Errorf("read record of %q: %w", q.Key, err)
		}
		reply.Record = h.Record
		for i := range h.Record {
			h.Record[i].Value.Data = nil
		}
	} else if !q.Digest {
		var withheld *core.WithheldError
		if h, err = r.getWithin(q.Key, q.MaxBytes); errors.As(err, &withheld) {
			return &core.ReadReply{Withheld: withheld.Bytes}, nil
		} else if err != nil {
			return nil, err
		}
		reply.Record = h.Record
	} else if o, ok := r.metasOf(q.Key).get(q.Key); ok && o.accepted.Zero() {
		reply.Dots = []vclock.Dot{o.dot}
		return reply, nil
	} else {
		if h, err = r.readHead(r.headKey(q.Key)); err != nil {
			return nil, fmt.Errorf("digest of %q: %w", q.Key, err)
		}
		reply.Dots = vclock.Dots(h.Record)
	}
	reply.HasRegister = h.HasRegister
	if h.HasRegister && q.Acceptor != core.AcceptorIgnored {
		if reply.Acceptor, err = r.acceptorStatus(q.Key, &h); err != nil {
			return nil, fmt.Errorf("read register state of %q: %w", q.Key, err)
		}
	}
	return reply, nil
}

// acceptorStatus compares the record in h with the value that the node has accepted for key. The
// value may be later than the record. That can only add unlearned versions.
func (r *Replica) acceptorStatus(key []byte, h *core.Head) (status core.AcceptorStatus, err error) {
	var state register.State
	inlinedSince := false
	if h.Register != nil {
		state, err = register.DecodeState(h.Register)
	} else {
		state, inlinedSince, err = r.readSeparate(key)
	}
	if inlinedSince {
		state, err = r.Register(key)
	}
	b := state.Accepted
	status.Ballot = [4]uint64{b.Epoch, uint64(b.Time), b.Node, b.Incarnation}
	for i := range state.Value.Record {
		if dot := state.Value.Record[i].Dot; !vclock.Covers(h.Record, dot) {
			status.Unlearned = append(status.Unlearned, dot)
		}
	}
	return status, err
}
