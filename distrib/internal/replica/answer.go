package replica

import (
	"errors"
	"fmt"

	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/register"
	"github.com/cambiumdb/cambium/distrib/internal/vclock"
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
	} else if o, ok := r.cacheOf(q.Key).getMeta(q.Key); ok {
		reply.Dots, reply.HasRegister = []vclock.Dot{o.dot}, o.hasRegister()
		if q.Acceptor != core.AcceptorIgnored {
			reply.Acceptor = statusAt(o.accepted)
		}
		return reply, nil
	} else {
		if h, err = r.readHead(r.headKey(q.Key)); err != nil {
			return nil, fmt.Errorf("digest of %q: %w", q.Key, err)
		}
		reply.Dots = vclock.Dots(h.Record)
	}
	reply.HasRegister = h.HasRegister
	if h.HasRegister && q.Acceptor != core.AcceptorIgnored {
		if reply.Acceptor, err = r.acceptorStatus(q.Key, h.Record); err != nil {
			return nil, fmt.Errorf("read register state of %q: %w", q.Key, err)
		}
	}
	return reply, nil
}

// StoredBytes returns the size of key's record without reading its values. It returns 0 if the
// record cannot be read.
func (r *Replica) StoredBytes(key []byte) int {
	if o, ok := r.cacheOf(key).getMeta(key); ok {
		return len(key) + o.bytes
	}
	h, _ := r.readHead(r.headKey(key)) // the operation that needs the record reports the error
	return int(h.Bytes(len(key)))
}

// acceptorStatus compares record with the value that the node has accepted for key. It takes no
// lock, so the value may be later than the record. That can only add unlearned versions.
func (r *Replica) acceptorStatus(key []byte, record core.Record) (core.AcceptorStatus, error) {
	cache := r.cacheOf(key)
	if o, ok := cache.getMeta(key); ok && vclock.Covers(record, o.dot) {
		return statusAt(o.accepted), nil
	}
	var state register.State
	var err error
	if n := cache.get(key); n != nil {
		state = n.state
	} else if state, err = r.readState(registerKey(key)); err != nil {
		return core.AcceptorStatus{}, err
	}
	status := statusAt(state.Accepted)
	for i := range state.Value.Record {
		if dot := state.Value.Record[i].Dot; !vclock.Covers(record, dot) {
			status.Unlearned = append(status.Unlearned, dot)
		}
	}
	return status, nil
}

// statusAt returns the status of a replica that has accepted and learned the value of ballot b.
func statusAt(b register.Ballot) core.AcceptorStatus {
	return core.AcceptorStatus{Ballot: [4]uint64{b.Epoch, uint64(b.Time), b.Node, b.Incarnation}}
}
