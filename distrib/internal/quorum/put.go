package quorum

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/coordinator"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/peerstats"
	"github.com/cambiumdb/cambium/distrib/internal/register"
	"github.com/cambiumdb/cambium/distrib/internal/ring"
	"github.com/cambiumdb/cambium/distrib/internal/vclock"
)

// WriteOptions of a put or a delete.
type WriteOptions struct {
	W       int                  // how many nodes must have stored it, 1 to N, or All; 0 is a majority of N
	Strict  bool                 // only the key's own nodes count and are asked
	Context vclock.CausalContext // what the writer has seen: it is overwritten
	Op      distrib.OpID         // names the operation where it is tried more than once; zero: it is given a name
	Retried bool                 // an earlier try of Op may have stored it
	Sync    core.Sync
}

// WriteResult is a write that has succeeded.
type WriteResult struct {
	OpID     distrib.OpID
	Dot      vclock.Dot
	Context  vclock.CausalContext // what its writer has seen now: its own write and what it overwrote
	Siblings int                  // how many the first node to store it held then, the write included
	Acks     []Ack                // that had stored it when the answer was given
	// Linearizable: the key is, and its register has carried the write out: W does not count, a majority of the key's own
	// nodes has it, and Places is empty. Strays are as in register.Result. Without a context the write has replaced what was there.
	Linearizable   bool
	UnmergedWrites int
}

// Put stores value. Where a node says that the key is linearizable before any has stored it, the key's register carries it out; an Error
// of that is core.ErrLinearizable.
func (c *Coordinator) Put(ctx context.Context, key []byte, value distrib.Value, o WriteOptions) (*WriteResult, error) {
	return coordinator.Await(ctx, func(done func(*WriteResult, error)) func(error) { return c.StartPut(ctx, key, value, o, done) })
}

// StartPut is Put without a goroutine that waits: done hears of its end, once, maybe before StartPut returns. Others wait for
// whoever calls it, so it must not wait. ctx is that of requests to this node. When it ends giveUp is to be called: where the put
// has not ended yet, done is told that it is UNKNOWN, or FAILED where nothing was sent, because of why.
func (c *Coordinator) StartPut(ctx context.Context, key []byte, value distrib.Value, o WriteOptions, done func(*WriteResult, error)) (giveUp func(why error)) {
	p, err := c.newPut(ctx, key, value, o)
	if err != nil {
		done(nil, err)
		return func(error) {}
	}
	p.tell = func() {
		p.leave()
		done(p.told())
	}
	now := c.Clock.Now()
	p.mu.Lock()
	p.advance(now, p.w.start(), true)
	return p.giveUp
}

// giveUp ends the put for its caller, at once or when its register has said what is known.
func (p *putting) giveUp(why error) {
	p.mu.Lock()
	if !p.settled && !p.carried {
		p.settlePut(p.w.without(), why)
	}
	p.why = why
	abandon := p.abandon
	p.release()
	if abandon != nil {
		abandon(why)
	}
}

// newPut is a put that can begin.
func (c *Coordinator) newPut(ctx context.Context, key []byte, value distrib.Value, o WriteOptions) (*putting, error) {
	op := verb(value.Deleted)
	if err := errors.Join(distrib.CheckKey(key), distrib.CheckValue(value.Data)); err != nil {
		return nil, fmt.Errorf("%s: %w", op, err)
	}
	if o.Op == (distrib.OpID{}) {
		_, _ = rand.Read(o.Op[:]) // it never fails
	}
	bytes := len(key) + len(value.Data)
	if err := c.Admit(bytes); err != nil {
		return nil, fmt.Errorf("%s %q: %w", op, key, err)
	}
	view, release := c.View()
	if err := c.opts.CanAcceptWrites(); err != nil { // by the topology of the view, or a later one
		release()
		c.Release(bytes)
		return nil, fmt.Errorf("%s %q: %w", op, key, err)
	}
	nodes := c.writersOf(view, ring.TokenOf(key), o.Strict)
	need, err := writeQuorums(o.W, nodes.count())
	if err != nil {
		release()
		c.Release(bytes)
		return nil, fmt.Errorf("%s %q: %w", op, key, err)
	}
	c.Work.Add(1)
	return &putting{
		operation: operation{c: c, ctx: ctx},
		view:      release,
		key:       key,
		bytes:     bytes,
		o:         o,
		w:         newWrite(nodes, need, o.Retried),
		value:     value,
		remove:    value.Deleted,
	}, nil
}

// verb is what a write is called in errors.
func verb(remove bool) string {
	if remove {
		return "delete"
	}
	return "put"
}

// told is what the caller of a put that is settled is told.
func (p *putting) told() (*WriteResult, error) {
	if p.outcome == coordinator.OK {
		return new(p.result), nil
	}
	e := &coordinator.Error{Op: verb(p.remove), Key: p.key, OpID: p.o.Op, Outcome: p.outcome, Need: max(p.w.need[0], p.w.need[1]), Owners: p.w.nodes(), Replicas: append(p.replicas, coordinator.DownReplicas(p.w.down())...),
		Err: p.err, NodeName: p.c.NodeName}
	if r := p.failed; r != nil {
		e.Need, e.Owners, e.Replicas = r.Need, r.Owners, r.Replicas
	}
	return nil, e
}

// leave is that the caller goes, with what is known.
func (p *putting) leave() {
	defer p.c.Release(p.bytes)
	p.mu.Lock()
	defer p.mu.Unlock()
	switch limits := &p.c.opts; {
	case p.open == 0:
	case p.c.background.TryAcquire(p.bytes, limits.MaxBackgroundWrites, limits.MaxBackgroundBytes):
		p.going = behind
	default:
		p.going, p.value, p.record = alone, distrib.Value{}, nil
		p.tell = nil // it leads to the value too
		p.c.MarkDirtyAsync(p.key)
	}
}

// putting is a put under way. It goes on when its caller has been told until no answer is to come.
type putting struct {
	operation
	view  func() // releases it
	key   []byte
	bytes int // of key and value
	o     WriteOptions

	// Guarded by mu.
	w      write
	value  distrib.Value
	record core.Record // what nodes must merge: the write, or where several stored it first what stands of these
	result WriteResult
	going  going
	remove bool // value is a delete, also when it is not needed any more

	// Of a key that is linearizable:
	carried bool               // its register was asked
	abandon func(why error)    // gives that up; nil: not yet
	why     error              // of giveUp, where the register is to say what is known
	failed  *coordinator.Error // what it said
}

// going is how a put goes on.
type going uint8

const (
	waited going = iota // its caller waits
	behind              // counted as such
	alone               // too many do: what is under way ends, and nothing follows
)

// what is stored.
type what struct {
	value  distrib.Value
	record core.Record
}

// advance sends what is to be sent now, and settles the put when its outcome is known. p.mu is held, and released.
// mine says that whoever brought it calls, who may carry out requests to this node.
func (p *putting) advance(now time.Time, sends []Send, mine bool) {
	slow := time.Duration(0)
	for _, s := range sends {
		slow = peerstats.SlowThreshold(p.c.Peers.Get(s.Node).WriteP99(), p.bytes, p.c.ReplicaTimeout)
		p.begin(s.Try, s.Node, now, 0, slow, p.c.TimeoutFor(p.bytes))
	}
	var doubted []uint64
	if outcome := p.w.outcome(); !p.settled && outcome != coordinator.Pending {
		if doubted = p.w.doubt(outcome); len(doubted) == 0 {
			p.settlePut(outcome, nil)
		}
	}
	var carry *register.Operation
	if p.w.linear && !p.carried && !p.settled {
		p.carried = true
		p.open++ // its answer is awaited too
		carry = &register.Operation{Kind: register.Put, If: register.CausalMerge, ID: p.o.Op, Context: p.o.Context, Value: p.value, Retried: p.o.Retried || p.w.strays()}
	}
	w := what{p.value, p.record}
	switch {
	case p.open > 0:
		p.arm(now, p)
	case p.w.probing == 0:
		p.finish()
	}
	p.release()
	if carry != nil {
		p.carry(carry)
	}
	for _, node := range doubted {
		p.c.Probe(node, p.key, func(up bool) { p.probed(node, up) })
	}
	deadline := now.Add(p.c.BackgroundTimeout)
	for _, s := range sends {
		if s.Node != p.c.Self {
			p.start(deadline, s, w)
		}
	}
	for _, s := range sends {
		switch {
		case s.Node != p.c.Self:
		case mine && p.c.quick():
			p.local(s, w, true)
		default:
			p.c.Go(func() { p.local(s, w, false) })
		}
	}
}

// probed takes what came of a probe.
func (p *putting) probed(node uint64, up bool) {
	now := p.c.Clock.Now()
	p.mu.Lock()
	p.advance(now, p.w.probed(node, up && !p.settled), false)
}

// finish ends the put: no answer is to come. p.mu is held.
func (p *putting) finish() {
	if p.timer != nil {
		p.timer.Stop()
	}
	if p.going == behind {
		p.c.background.Release(p.bytes)
	}
	if p.going != alone && !p.w.finished() {
		p.c.Background(func() { // who sees that nothing goes on under the view sees what it has left undone
			defer p.view()
			p.c.MarkDirty(p.key)
		})
	} else {
		p.view()
	}
	p.c.Work.Done()
}

func (p *putting) settlePut(o coordinator.Outcome, err error) {
	if p.result.OpID = p.o.Op; o == coordinator.OK && !p.carried {
		p.result.Acks = p.w.places()
	}
	p.settle(o, &p.w.seats, err)
}

func (p *putting) request(s Send, w what) *core.PutRequest {
	return &core.PutRequest{Key: p.key, Op: p.o.Op, Past: p.o.Context, Value: w.value, Sync: p.sync(s), HintFor: s.FallbackFor, Retried: s.Retried}
}

func (p *putting) merge(s Send, w what) *core.MergeRequest {
	return &core.MergeRequest{Key: p.key, Record: w.record, Sync: p.sync(s), HintFor: s.FallbackFor}
}

// sync is how durable a node makes the write before it says that it has it. Who stands in for an owner, and counts, has it on the device: a node
// that comes back from a crash compares what it holds itself with others, and so makes up for what was lost of that, but not what it had kept for them.
func (p *putting) sync(s Send) core.Sync {
	if s.FallbackFor != 0 && s.Kind.counts() {
		return core.SyncNow
	}
	return p.o.Sync
}

// start sends a request to another node.
func (p *putting) start(deadline time.Time, s Send, w what) {
	if s.Kind == First {
		p.c.Async.StartPut(deadline, s.Node, p.request(s, w), func(reply *core.PutReply, err error) { p.came(s, reply, err, false) })
		return
	}
	p.c.Async.StartMerge(deadline, s.Node, p.merge(s, w), func(err error) { p.came(s, nil, err, false) })
}

// local carries out a request to this node.
func (p *putting) local(s Send, w what, mine bool) {
	ctx := p.ctx
	if !mine { // it may go on behind the answer
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(context.WithoutCancel(ctx), p.c.BackgroundTimeout)
		defer cancel()
	}
	switch {
	case s.Kind == First && s.FallbackFor == 0 && p.o.Sync == core.SyncNow && p.c.opts.SyncAsync != nil:
		p.storeEarly(ctx, s, w, mine)
		return
	case s.Kind == First:
		reply, err := p.c.Async.Put(ctx, s.Node, p.request(s, w))
		p.came(s, reply, err, mine)
		return
	}
	p.came(s, nil, p.c.Async.Merge(ctx, s.Node, p.merge(s, w)), mine)
}

// storeEarly has this node store the write first, and make it durable while it goes to the others already. A crash
// here in between leaves the others with a dot that this node has forgotten. It never gives that dot to another write:
// the next run of a node begins births of its own (package replica).
func (p *putting) storeEarly(ctx context.Context, s Send, w what, mine bool) {
	q := p.request(s, w)
	q.Sync = core.SyncLater
	reply, err := p.c.Async.Put(ctx, s.Node, q)
	if err != nil {
		p.came(s, nil, err, mine)
		return
	}
	now := p.c.Clock.Now()
	p.mu.Lock()
	var sends []Send
	if p.going != alone {
		sends = p.learn(s, reply, p.w.stored(s.Try))
	}
	p.advance(now, sends, false)
	s.Kind = Merge // what the others do is left: make it durable
	p.c.opts.SyncAsync(func(err error) { p.came(s, nil, err, false) })
}

// came takes an answer.
func (p *putting) came(s Send, reply *core.PutReply, err error, mine bool) {
	now := p.c.ObserveReply(s.Node, err)
	p.mu.Lock()
	if began := p.end(s.Try); err == nil && p.bytes <= peerstats.MaxSampleBytes {
		p.c.Peers.Get(s.Node).RecordWrite(began, now)
	}
	if !p.settled && s.Kind.counts() {
		p.replicas = note(p.replicas, s.Node, s.FallbackFor, err)
	}
	var sends []Send
	switch {
	case p.going == alone:
	case err == nil && s.Kind == First:
		sends = p.learn(s, reply, p.w.answer(s.Try, did))
	case err == nil:
		sends = p.w.answer(s.Try, did)
	case errors.Is(err, core.ErrTooManySiblings):
		sends = p.w.answer(s.Try, tooMany)
	case errors.Is(err, core.ErrLinearizable):
		sends = p.w.answer(s.Try, inRegister)
	case errors.Is(err, core.ErrRefused):
		sends = p.w.answer(s.Try, refused)
	default:
		sends = p.w.answer(s.Try, lost)
	}
	p.advance(now, sends, mine)
}

// learn takes the dot that a node has given the write, and returns what is to be sent: sends, and what mends that
// another node has given it one before, or may have.
func (p *putting) learn(s Send, reply *core.PutReply, sends []Send) []Send {
	if p.w.linear {
		return sends
	}
	before, one := p.record, core.Record{reply.Sibling}
	p.record = vclock.Merge(before, one)
	if before == nil {
		if p.w.retried {
			p.record = core.Record{reply.Sibling.MarkRetried(p.o.Op)}
		}
		p.result.Dot, p.result.Context, p.result.Siblings = reply.Sibling.Dot, p.record[0].Context(), reply.Siblings
		return append(sends, p.w.mend(s.Try, !vclock.SameVersions(one, p.record), false)...)
	}
	return append(sends, p.w.mend(s.Try, !vclock.SameVersions(one, p.record), !vclock.SameVersions(before, p.record))...)
}

// tick is what the timer does: patience with some node has ended.
func (p *putting) tick() {
	now := p.c.Clock.Now()
	p.mu.Lock()
	p.wake = time.Time{}
	if p.open == 0 || p.going == alone {
		p.mu.Unlock()
		return
	}
	var sends []Send
	var silent []uint64
	p.ended(now, func(try int, s stage) {
		if s == usual {
			sends = append(sends, p.w.slow(try)...)
			return
		}
		if call := &p.calls[try]; p.c.Peers.Get(call.node).SilentSince(call.began) {
			silent = append(silent, call.node)
		}
		sends = append(sends, p.w.expire(try)...)
	})
	p.c.Work.Add(1)
	defer p.c.Work.Done()
	p.advance(now, sends, false)
	p.c.ReportUnresponsive(silent)
}
