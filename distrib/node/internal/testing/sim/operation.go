package sim

import (
	"crypto/sha256"
	"encoding/binary"
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/node/internal/testing/check"
)

// numOwners is N at the start of a run. The operator may raise N by one. QUORUM and ALL then count
// one more owner too, so every overlap of quorums that the checker expects for numOwners still
// holds.
const numOwners = ring.DefaultReplicas

var (
	levelAll          = &api.Level{Consistency: api.Consistency_ALL, Strict: true}
	levelLinearizable = &api.Level{Consistency: api.Consistency_LINEARIZABLE}
)

// operation is a client's read or write, which may take several attempts.
type operation struct {
	check.Step
	level            *api.Level
	context          []byte
	since            distrib.Timestamp
	expiresMillis    int64 // if not 0, the request has this expiry time instead of the TTL
	asSwap           bool  // a write that is conditional on its context is a compare-and-swap
	repair           bool
	allowUncommitted bool

	txn   *transaction // set if the operation stands for a whole transaction
	inTxn bool         // the operation is a part of a transaction

	via         *node // if set, is the first candidate
	maxNodes    int   // limits the candidates
	retriesLeft int   // how often the caller repeats the write after an unknown outcome
	oneCall     bool  // an eventual put that has no ticket, and is therefore never retried
	ticket      []byte
	reissued    bool // the write has a new identity, because the first was refused for good
	uncertain   bool // the caller has seen an unknown outcome
	askedStatus bool
	onExecute   func(*process)  // if set, called when an applyRequest reaches its coordinator
	executedAt  []time.Duration // when each attempt that may have fixed the expiry time was executed
	then        func(*response)

	unnoticedRemovals []string // as of the start of the attempt that has responded last

	onGet func(*api.GetResponse) // if set, called with the response of a successful get
}

// requestKind is the type of one request of an operation.
type requestKind uint8

const (
	getRequest requestKind = iota
	reserveRequest
	applyRequest // a put, a delete or a compare-and-swap
	statusRequest
)

func (x *operation) writes() bool { return x.Op != distrib.OpID{} }

func (c *client) newOperation(key string, isEventual bool, then func(*response)) *operation {
	x := &operation{level: levelLinearizable, maxNodes: 1 + c.w.rng.IntN(5), then: then}
	x.Step = check.Step{Key: key, Client: int(c.id), Call: int64(c.w.now), FoundUnknown: true}
	// A namespace with promote always must make a request of any level linearizable.
	always := alwaysLinearizable.Name == namespaceOf(key)
	x.Eventual = isEventual && !always
	if isEventual || (always && c.w.chance(500)) {
		x.level, x.Owners = &api.Level{Strict: c.w.chance(300)}, numOwners/2+1
		switch c.w.rng.IntN(6) {
		case 0:
			x.atLevel(api.Consistency_ONE, 1)
		case 1:
			x.atLevel(api.Consistency_ALL, numOwners)
		}
	}
	return x
}

// newRead returns a get. then receives its response, or nil on failure.
func (c *client) newRead(key string, isEventual bool, then func(*response)) *operation {
	x := c.newOperation(key, isEventual, then)
	x.repair = isEventual && c.w.chance(200)
	return x
}

// newWrite returns a put of a unique value, with the context of an earlier response if that is not
// nil.
func (c *client) newWrite(key string, condition check.Condition, context *response) *operation {
	w := c.w
	x := c.newOperation(key, condition == check.CausalMerge || condition == check.Overwrite, c.done)
	x.If, x.retriesLeft, x.asSwap = condition, w.rng.IntN(3), w.chance(500)
	x.since = c.clusterTime()
	if x.Eventual {
		x.Op = c.newOp()
	} else {
		x.Op = c.newLinearOp()
	}
	if context != nil {
		x.context, x.Read = context.context, context.ops
	}
	return x.withValue(w.randomValue(x.Op[:]))
}

// atLevel sets the level of an eventual operation, which asks for the given number of owners.
func (x *operation) atLevel(level api.Consistency, owners int) *operation {
	x.level.Consistency, x.Owners = level, owners
	return x
}

func (x *operation) withValue(value []byte) *operation {
	x.Value = string(value)
	return x
}

func (x *operation) withTTL(ttl time.Duration) *operation {
	x.TTL = int64(ttl.Truncate(time.Millisecond))
	return x
}

func (x *operation) expecting(operand []byte) *operation {
	x.Expect = string(operand)
	return x
}

func (x *operation) asDelete() *operation {
	x.Delete, x.Value = true, ""
	return x
}

// newLinearOp returns the ID for the client's next linearizable write.
func (c *client) newLinearOp() distrib.OpID {
	if c.sequence == (core.Sequence{}) {
		id := c.newOp()
		copy(id[8:], id[14:]) // a Sequence uses the last bytes for its own counter
		c.sequence = core.NewSequence(id)
	}
	return c.sequence.Next()
}

// newOp returns the ID for the client's next operation.
func (c *client) newOp() (op distrib.OpID) {
	c.writes++
	binary.BigEndian.PutUint64(op[:], c.id)
	binary.BigEndian.PutUint64(op[8:], c.writes)
	return op
}

// clientOf returns the ID of the client that issued op.
func clientOf(op distrib.OpID) uint64 { return uint64(op[7]) }

// request returns the message for an attempt of x. retried is set if another may be applied.
func (x *operation) request(kind requestKind, retried bool) *api.SessionRequest {
	if x.txn != nil {
		return x.txn.request(kind, retried)
	}
	key, namespace := []byte(x.Key), namespaceOf(x.Key)
	if namespace != "" {
		key, _ = (&core.Namespace{Name: namespace}).Cut(key)
	}
	// The fields of put serve all kinds of write.
	put := &api.PutRequest{Namespace: namespace, Key: key, Value: []byte(x.Value), Level: x.level, Ticket: x.ticket}
	put.Type = api.ValueType(typeOf(put.Value))
	if x.ticket == nil || kind == reserveRequest {
		put.Context, put.ExpiresMs = x.context, x.expiresMillis
		if x.expiresMillis == 0 {
			put.TtlMs = uint64(time.Duration(x.TTL).Milliseconds())
		}
	}
	if !x.Eventual {
		put.OpId, put.Since, put.Retried = x.Op[:], uint64(x.since), retried
	}
	q := &api.SessionRequest{}
	switch isSwap := !x.Eventual && x.If != check.Always && (x.If != check.IfContextDescends || x.asSwap); {
	case kind == getRequest:
		get := &api.GetRequest{Namespace: namespace, Key: key, Level: x.level, Repair: x.repair, Uncommitted: x.allowUncommitted}
		if x.MaxStaleness > 0 { // the spread makes every node keep a copy
			get.MaxStalenessMs, get.Spread = uint32(time.Duration(x.MaxStaleness).Milliseconds()), numOwners
		}
		q.Op = &api.SessionRequest_Get{Get: get}
	case kind == reserveRequest:
		reserve := &api.ReserveRequest{
			Namespace: namespace, Key: key, Level: x.level, Context: put.Context, Delete: x.Delete, TtlMs: put.TtlMs, ExpiresMs: put.ExpiresMs,
		}
		if !x.Delete {
			digest := sha256.Sum256(put.Value)
			reserve.ValueSha256, reserve.Type = digest[:], put.Type
		}
		q.Op = &api.SessionRequest_Reserve{Reserve: reserve}
	case kind == statusRequest:
		q.Op = &api.SessionRequest_OpStatus{OpStatus: &api.OpStatusRequest{Namespace: namespace, Key: key, OpId: put.OpId, Since: put.Since}}
	case isSwap:
		swap := &api.CompareAndSwapRequest{
			Namespace: namespace, Key: key, Value: put.Value, Delete: x.Delete, TtlMs: put.TtlMs, ExpiresMs: put.ExpiresMs,
			OpId: put.OpId, Retried: retried, Since: put.Since, Uncommitted: x.allowUncommitted, Type: put.Type,
		}
		x.setCondition(swap)
		q.Op = &api.SessionRequest_CompareAndSwap{CompareAndSwap: swap}
	case x.Delete:
		q.Op = &api.SessionRequest_Delete{Delete: &api.DeleteRequest{
			Namespace: namespace, Key: key, Level: x.level, Context: put.Context, Ticket: x.ticket,
			OpId: put.OpId, Retried: put.Retried, Since: put.Since,
		}}
	default:
		q.Op = &api.SessionRequest_Put{Put: put}
	}
	return q
}

func (x *operation) setCondition(q *api.CompareAndSwapRequest) {
	switch x.If {
	case check.IfAbsent:
		q.Expect = &api.CompareAndSwapRequest_ExpectAbsent{ExpectAbsent: true}
	case check.IfValue:
		q.Expect = &api.CompareAndSwapRequest_ExpectValue{ExpectValue: []byte(x.Expect)}
		q.ExpectType = api.ValueType(typeOf([]byte(x.Expect)))
	case check.IfWritten:
		q.Expect = &api.CompareAndSwapRequest_ExpectWrittenBy{ExpectWrittenBy: []byte(x.Expect)}
	default:
		q.Expect = &api.CompareAndSwapRequest_ExpectContext{ExpectContext: x.context}
	}
}
