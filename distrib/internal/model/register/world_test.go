package register

import (
	"encoding/binary"
	"fmt"
	"slices"
	"strings"

	"github.com/zeebo/xxh3"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
)

// scope is a small configuration for the model checker. The checker explores every order of message
// delivery, including delayed, duplicated and lost messages, within the given numbers of faults.
type scope struct {
	scripts        [2][]Operation // per proposer; each operation waits for the previous result
	concurrent     bool           // operations do not wait for the previous result
	syncReplies    bool           // replies arrive immediately or never, which gives fewer states
	retries        int            // retries per proposer after preemption
	losses         int            // times that a proposer stops waiting for a reply
	cuts           int            // times that an undelivered request fails as not sent
	expires        int            // operation timeouts
	crashes        int            // acceptor crashes
	restarts       int            // proposer restarts
	ownerChange    bool           // node 4 replaces node 3, over three epochs
	wiped          bool           // node 3 loses its store and rejoins in epoch 2
	dead           bool           // node 3 is down from epoch 2 on
	staleProposer  bool           // the first proposer never learns of the new epoch
	secondEpoch    uint64         // the epoch in which the second proposer starts
	acceptInFlight bool           // the first proposer's first Accept is in flight initially
	noEventual     bool           // the operations have NoEventualWrites
	stored         [3]string      // the eventual writes, f and g, that each replica stores initially
	writes         string         // the eventual writes that reach each replica at any time, or never
	repairs        int            // times that a replica merges the record of another
	omitData       bool           // acceptors send the bytes of eventual writes only if asked again
	readOnly       bool           // the proposers must send nothing but queries
	setUp          func(*world)   // if not nil, it leads to the initial state
	reap           *reapScope     // if not nil, a reaping round runs
	mutant         modelMutant
}

// modelMutant selects known bugs in the code around the state machines.
type modelMutant struct {
	unsyncedPromises bool // promises are not synced before the reply
	unsyncedAccepts  bool // accepted values are not synced before the reply
	acceptOlder      bool // acceptors ignore their promises
	sameIncarnation  bool // a restarted proposer reuses its incarnation
	sameNode         bool // two nodes have the same ID
	noFence          bool // acceptors handle requests from older epochs
	noJointQuorum    bool // a quorum during an owner change counts only new owners
	noCopy           bool // registers are not copied to the new owner
	earlyCopy        bool // registers are copied before the older epoch is fenced
	answerBeforeCopy bool // a wiped node answers before it has copied
	hideUnmerged     bool // acceptors do not report unmerged writes
	unsyncedReads    bool // acceptors report eventual writes that are not synced
	noRecordCopy     bool // records are not copied to the new owner
	reapAlone        bool // owners neither share nor compare registers before they reap
	ignorePromises   bool // reaping does not mark registers that hold only a promise
	noFloorTime      bool // proposers do not know the time of the floor
	assumeComplete   bool // proposers do not know that a reaping round has skipped ranges
	assumeFenced     bool // proposers assume that the owners have reached their epoch
	keepBackup       bool // a node uses a backup from before a reaping round
}

// acceptor models a node: its current state, and the part that survives a crash.
type acceptor struct {
	state, durable    State
	data, durableData core.Record
	fence             uint64
	since             uint64      // see State.CanAnswer
	read              *State      // a snapshot in flight to the copying node, or nil
	readData          core.Record // the record in that snapshot
	copied            bool        // the snapshot has arrived
}

// message stays in the network indefinitely. It may be delivered any number of times, or never.
type message struct {
	node      int // the acceptor
	prop      int // the proposer
	request   *Request
	reply     *Reply // nil in a request
	hash      uint64 // excludes node
	delivered bool   // delivered at least once; tracked only if the scope has cuts
}

// sum returns the hash of the message and its delivered flag.
func (m *message) sum() uint64 {
	if m.delivered {
		return ^m.hash
	}
	return m.hash
}

// world is one state of the model. Its parts are copy-on-write.
type world struct {
	s     *scope
	nodes [4]*acceptor
	props [2]*Proposer
	net   [4][]*message // messages from and to each node
	sums  struct {
		nodes, net [4]uint64
		props      [2]uint64
		heard      [2][4]uint64 // each proposer's response from each node
	}
	next                   [2]int // position in each script
	open                   [2]int // number of unanswered operations
	retried                [2]int
	restarts               int
	lost, expired, crashed int
	cut                    int
	repaired               int
	writes                 [2]core.Record // the versions of the eventual writes f and g, once they have begun
	epoch                  uint64         // the topology epoch
	lostStore              bool
	acked                  [8]Ballot // for each acknowledged write, a ballot whose value contains it
	mon                    monitor
	reap                   reapState
}

// event describes a transition in a trace.
type event struct {
	name string
	a, b int
	m    *message
}

func (e event) String() string {
	s := fmt.Sprintf("%s %d %d", e.name, e.a+1, e.b+1)
	if e.m == nil {
		return s
	}
	if r := e.m.request; r != nil {
		return fmt.Sprintf("%s %v next %v %s", s, r.Ballot, r.Next, describe(&r.Value)) + " " + r.Kind.String()
	}
	r := e.m.reply
	return fmt.Sprintf("%s reply to %s %v ok=%v promised %v accepted %v %s", s, r.Kind, r.Ballot, r.OK, r.Promised, r.Accepted, describe(&r.Value))
}

// describe formats the values of the siblings in v.
func describe(v *Value) string { return "{" + contents(v.Record) + "}" }

func contents(r core.Record) string {
	var list []string
	for _, s := range r {
		if s.Value.Deleted {
			list = append(list, "-")
		} else {
			list = append(list, string(s.Value.Data))
		}
	}
	slices.Sort(list)
	return strings.Join(list, ",")
}

// groups are the owners of the key at each epoch.
var groups = [...]Group{
	1: {Epoch: 1, Replicas: []ring.Replica{{Node: 1, Configs: ring.Outgoing}, {Node: 2, Configs: ring.Outgoing}, {Node: 3, Configs: ring.Outgoing}}},
	2: {Epoch: 2, Replicas: []ring.Replica{
		{Node: 1, Configs: ring.BothConfigs},
		{Node: 2, Configs: ring.BothConfigs},
		{Node: 3, Configs: ring.Outgoing},
		{Node: 4, Configs: ring.Incoming},
	}},
	3: {Epoch: 3, Replicas: []ring.Replica{{Node: 1, Configs: ring.Outgoing}, {Node: 2, Configs: ring.Outgoing}, {Node: 4, Configs: ring.Outgoing}}},
}

func (s *scope) group(epoch uint64) Group {
	if s.reap != nil {
		g := Group{Epoch: epoch, Replicas: groups[1].Replicas, Floor: s.floorAt(epoch)}
		if s.mutant.noFloorTime {
			g.Floor.Time = 0
		}
		return g
	}
	if s.wiped {
		return Group{Epoch: epoch, Replicas: groups[1].Replicas}
	}
	if epoch == 2 && s.mutant.noJointQuorum {
		return Group{Epoch: 2, Replicas: groups[3].Replicas}
	}
	return groups[epoch]
}

func newWorld(s *scope) *world {
	w := &world{s: s, epoch: 1, mon: newMonitor(s)}
	for i := range w.nodes {
		w.setNode(i, &acceptor{fence: 1})
	}
	for i, letters := range s.stored {
		for _, letter := range letters {
			w.writes[letter-'f'] = eventual(string(letter))
			w.mon.started |= bit([]byte{byte(letter)})
		}
		w.setNode(i, &acceptor{data: eventual(letters), durableData: eventual(letters), fence: 1})
	}
	for i := range w.props {
		w.props[i] = w.proposer(i, 1)
		w.hashProposer(i)
	}
	if s.reap != nil {
		w.initReaping()
	}
	if s.acceptInFlight {
		w.submit(0)
		for i := range 3 {
			w.deliver(w.net[i][0], true)
		}
	}
	if s.setUp != nil {
		s.setUp(w)
	}
	return w
}

// runUntil delivers the requests of proposer i to some nodes, until it is in the given phase. It
// needs syncReplies.
func (w *world) runUntil(i int, end phase, nodes ...int) {
	for w.props[i].phase != end {
		if w.props[i].phase == preempted {
			w.step(i, func(p *Proposer) Effects { return p.Retry(0) })
		}
		net := w.net // without the requests of the next phase
		for _, node := range nodes {
			w.deliver(net[node][len(net[node])-1], true)
		}
	}
}

func (w *world) proposer(i int, incarnation uint64) *Proposer {
	node := uint64(i + 1)
	if w.s.mutant.sameNode {
		node = 1
	}
	if w.s.mutant.sameIncarnation {
		incarnation = 1
	}
	above := distrib.Timestamp(4 * i) // the second proposer's clock is ahead, so it preempts the first
	if w.s.mutant.sameNode {
		above = 0
	}
	return NewProposer(node, incarnation, w.s.group(1), BallotTimes{Last: above})
}

// sum returns the hash of the whole world. Worlds that differ only by a permutation of symmetric
// nodes have the same hash.
func (w *world) sum() uint64 {
	var buf [512]byte
	d := buf[:0]
	var nodes [4]uint64
	for i := range nodes {
		d = binary.LittleEndian.AppendUint64(d[:0], w.sums.nodes[i])
		d = binary.LittleEndian.AppendUint64(d, w.sums.net[i])
		d = binary.LittleEndian.AppendUint64(d, w.sums.heard[0][i])
		d = binary.LittleEndian.AppendUint64(d, w.sums.heard[1][i])
		nodes[i] = xxh3.Hash(d)
	}
	alike := 3
	if w.s.ownerChange || w.s.wiped {
		alike = 2
	}
	if w.s.reap != nil {
		alike = 0
	}
	d = d[:0]
	if w.learns() {
		d = core.AppendRecord(core.AppendRecord(w.reap.append(d), w.writes[0]), w.writes[1])
	}
	slices.Sort(nodes[:alike])
	for _, h := range nodes {
		d = binary.LittleEndian.AppendUint64(d, h)
	}
	for i, h := range w.sums.props {
		d = binary.LittleEndian.AppendUint64(d, h)
		d = append(d, byte(w.next[i]), byte(w.open[i]), byte(w.retried[i]))
	}
	d = append(d, byte(w.restarts), byte(w.lost), byte(w.expired), byte(w.crashed), byte(w.cut), byte(w.repaired), byte(w.epoch), bit1(w.lostStore))
	for _, b := range w.acked {
		d = append(d, byte(b.Epoch), byte(b.Time), byte(b.Node), byte(b.Incarnation))
	}
	d = binary.LittleEndian.AppendUint64(d, w.mon.hash())
	return xxh3.Hash(d)
}

func bit1(b bool) byte {
	if b {
		return 1
	}
	return 0
}

func (w *world) setNode(i int, a *acceptor) {
	d := AppendState(nil, &a.state)
	d = AppendState(d, &a.durable)
	d = core.AppendRecord(d, a.data)
	d = core.AppendRecord(d, a.durableData)
	if a.read != nil {
		d = core.AppendRecord(AppendState(d, a.read), a.readData)
	}
	d = append(d, byte(a.fence), byte(a.since), bit1(a.copied))
	w.nodes[i], w.sums.nodes[i] = a, xxh3.Hash(d)
}

func (w *world) hashProposer(i int) {
	p := w.props[i]
	if p.phase == idle || p.phase == preempted {
		p.responses = nil
	}
	p.attempts, p.rejectedBy = 0, Ballot{}
	d := []byte{byte(p.phase), byte(p.times.Last), byte(p.times.Undecided), bit1(p.ready), byte(p.group.Epoch), byte(p.incarnation)}
	for _, list := range [][]pendingOp{p.queue, p.round} {
		d = append(d, byte(len(list)))
		for _, w := range list {
			d = appendBallot(append(d, w.ID[0], bit1(w.answered), bit1(w.duringAccept)), w.proposedAt)
		}
	}
	p.releaseBatch = min(p.releaseBatch, 1)
	for _, l := range p.failed {
		d = append(AppendResult(d, &l.result), l.ID[0])
	}
	if len(p.failed) > 0 || p.latest.Intent != nil {
		d = appendValue(d, &p.latest)
	}
	for i := range p.results {
		d = AppendResult(d, &p.results[i])
	}
	if p.pipelineWait == 0 {
		p.pipelineTip = distrib.OpID{}
	}
	d = append(d, byte(min(p.pipelineWait, 1)), p.pipelineTip[0], byte(len(p.pipeline)))
	for _, o := range p.pipeline {
		d = append(d, o.ID[0])
	}
	w.sums.heard[i] = [4]uint64{}
	for index, a := range p.responses {
		h := []byte{byte(a.state)}
		if a.state == respOK {
			h = appendReply(h, a.reply)
		}
		w.sums.heard[i][p.group.Replicas[index].Node-1] = xxh3.Hash(h)
	}
	for _, b := range []Ballot{p.ballot, p.promised, p.baseBallot, p.decided} {
		d = appendBallot(d, b)
	}
	d = appendValue(d, &p.base)
	d = appendValue(d, &p.proposed)
	w.sums.props[i] = xxh3.Hash(d)
}

func appendReply(d []byte, r *Reply) []byte {
	d = append(d, byte(r.Kind), bit1(r.OK), bit1(r.Omitted), bit1(r.DataOmitted), bit1(r.Copied), byte(r.Fence))
	d = appendBallot(appendBallot(appendBallot(d, r.Ballot), r.Promised), r.Accepted)
	d = appendValue(d, &r.Value)
	return core.AppendRecord(d, r.Data)
}

// send adds a message to the network unless an identical one is there. It returns a violation if
// the message breaks an invariant.
func (w *world) send(m *message) (violation string) {
	d := []byte{byte(m.prop)}
	if r := m.request; r != nil {
		d = append(d, 1, byte(r.Kind), bit1(r.Digest), bit1(r.OmitData))
		d = appendBallot(appendBallot(appendBallot(appendBallot(d, r.Ballot), r.Next), r.Have), r.Decided)
		d = appendValue(d, &r.Value)
	} else {
		d = appendReply(append(d, 2), m.reply)
	}
	m.hash = xxh3.Hash(d)
	for _, other := range w.net[m.node] {
		if other.hash == m.hash {
			return ""
		}
	}
	if m.request != nil && m.request.Kind != Query && w.s.readOnly {
		return fmt.Sprintf("a read has sent a %s request", m.request.Kind)
	}
	if m.request != nil && m.request.Kind == Accept {
		violation = w.checkProposal(m.request)
	}
	w.net[m.node] = append(slices.Clip(w.net[m.node]), m)
	w.sums.net[m.node] += m.sum()
	return violation
}

// replace replaces m in the network with the given messages, if any.
func (w *world) replace(m *message, with ...*message) {
	i := slices.Index(w.net[m.node], m)
	w.net[m.node] = slices.Replace(slices.Clone(w.net[m.node]), i, i+1, with...)
	w.sums.net[m.node] -= m.sum()
	for _, n := range with {
		w.sums.net[m.node] += n.sum()
	}
}

// clean drops obsolete messages, so that worlds that differ only in those have the same hash.
func (w *world) clean() {
	if c := &w.s.mutant; c.acceptOlder || c.sameIncarnation || c.sameNode {
		return
	}
	for i := range w.net {
		if slices.ContainsFunc(w.net[i], w.obsolete) {
			w.net[i] = slices.DeleteFunc(slices.Clone(w.net[i]), w.obsolete)
			w.sums.net[i] = 0
			for _, m := range w.net[i] {
				w.sums.net[i] += m.sum()
			}
		}
	}
}

// obsolete reports whether a message can no longer have any effect. The proposer does not await its
// reply, and the request has been applied or would be rejected.
func (w *world) obsolete(m *message) bool {
	p, a := w.props[m.prop], w.nodes[m.node]
	if m.reply != nil {
		return !p.phase.awaits(m.reply.Kind) || p.ballot != m.reply.Ballot
	}
	r := m.request
	if p.phase.awaits(r.Kind) && p.ballot == r.Ballot && p.responses[p.replicaIndex(m.node)].state == respPending {
		return false
	}
	switch {
	case r.Kind == Query || (r.Ballot.Epoch < a.fence && !w.s.mutant.noFence):
		return true
	case r.Kind == Prepare:
		return r.Ballot.Compare(a.durable.Promised) <= 0
	}
	return r.Ballot == a.durable.Accepted || r.Ballot.Compare(a.durable.Promised) < 0
}

func (p *Proposer) replicaIndex(node int) int {
	return slices.IndexFunc(p.group.Replicas, func(s ring.Replica) bool { return s.Node == uint64(node+1) })
}

// proposals yields all Accept requests in the network.
func (w *world) proposals(yield func(*Request) bool) {
	for i := range w.net {
		for _, m := range w.net[i] {
			if m.request != nil && m.request.Kind == Accept && !yield(m.request) {
				return
			}
		}
	}
}

// checkProposal checks that no other value was proposed at r's ballot, and that r contains all
// acknowledged writes.
func (w *world) checkProposal(r *Request) string {
	for o := range w.proposals {
		if o.Ballot == r.Ballot && !slices.Equal(appendValue(nil, &o.Value), appendValue(nil, &r.Value)) {
			return fmt.Sprintf("two values proposed at ballot %v: %s and %s", r.Ballot, describe(&o.Value), describe(&r.Value))
		}
	}
	return w.checkAckedWrites(r)
}

// checkAckedWrites checks that a proposal contains all writes acknowledged at lower ballots.
func (w *world) checkAckedWrites(r *Request) string {
	for i, b := range w.acked {
		if !b.Zero() && b.Compare(r.Ballot) < 0 && !r.Value.knowsOp(opID(i)) && !r.Value.superseded(opID(i)) && !(b.Epoch == 1 && r.Value.ReapedCounter > 0) {
			return fmt.Sprintf("operation %d was acknowledged at %v, but the proposal at %v lacks it", i, b, r.Ballot)
		}
	}
	return ""
}

func opID(i int) distrib.OpID { return distrib.OpID{0: byte(i), 15: 1} }
