package sim

import (
	"bytes"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"math"
	"slices"
	"strings"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/hlc"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/internal/model/storetest"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/damage"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/replica"
)

// This file checks a node's disk immediately after a crash, because the repairs that follow would
// hide most inconsistencies. A disk with a corruption that the node has not recorded is checked
// once the node has done so.

// checkCrash checks the disk that the process p has left. before is the store as p saw it.
func (n *node) checkCrash(p *process, before *storetest.Mem) {
	if p == nil || n.w.syncVisits == nil || n.corruption != nil {
		return
	}
	n.checkDisk(n.store)
	used, stored := p.usedBounds(), boundsOn(n.store)
	if stored.epoch < used.epoch || stored.fence < used.fence || stored.ceiling < used.ceiling {
		n.w.history.violation(n.w, "%s has used %+v, but has %+v after a crash", n.name(), used, stored)
	}
	if epoch := max(stored.epoch, stored.fence); epoch > 0 && (n.cached == nil || n.cached.Epoch < epoch) { // no other node may have it
		n.w.history.violation(n.w, "%s will require epoch %d after a crash, but has not cached that topology", n.name(), epoch)
	}
	if p.Repairer != nil && n.w.digestLeafBytes != 0 { // without digests, each start repeats the whole recheck
		n.checkRecheck(p.Data.Versions.Unindexed().Without(unindexedOn(before)))
	}
}

// checkDisk checks that all derived entries of a store match its records and registers, or are
// marked as untrusted.
func (n *node) checkDisk(s *storetest.Mem) {
	if n.w.syncVisits == nil || n.corruption != nil {
		return
	}
	disk := copyOf(s)
	n.ungarble(disk)
	lost := lostOn(disk)
	n.checkVersions(disk, lost.Tokens())
	n.checkStoredDigests(disk)
	n.checkRegisterEntries(disk, lost.Records.With(lost.Registers...))
	if len(lost.Tokens()) == 0 { // otherwise the index counts as incomplete
		n.checkDeadlines(disk)
	}
}

// checkDroppedTail checks the disk that a dropped tail would leave. The caller has just changed the
// store without the WAL. Only after such a change can a dropped tail produce a state that the store
// has never had.
func (s store) checkDroppedTail() {
	if s.n.w.syncVisits != nil {
		s.n.checkDisk(s.DropLastSync())
	}
}

// copyOf returns a copy of a store that a check may modify.
func copyOf(s *storetest.Mem) *storetest.Mem {
	c := s.Crash(s.Unsynced())
	c.OnChange, c.Full = nil, false
	return c
}

// plainStore is a damage.Store without faults.
type plainStore struct{ *storetest.Mem }

func (plainStore) DiskBytes() int64 { return 0 }

func lostOn(disk *storetest.Mem) damage.Lost {
	g := damage.NewGuard(plainStore{disk}, nil)
	mustNot(g.Open(context.Background()))
	return g.Lost()
}

func unindexedOn(disk core.Store) damage.Tokens {
	keys, _, err := damage.ReadUnindexed(disk)
	return must(keys, err).Tokens()
}

// checkRegisterEntries checks that a scan of the registers finds those that are stored in heads,
// and that a scan of the heads finds the other accepted values.
func (n *node) checkRegisterEntries(disk *storetest.Mem, lost damage.Keys) {
	for _, key := range n.w.keys {
		if lost.Has(key) {
			continue
		}
		head := must(n.replicaOn(disk).Get(key))
		entry, err := disk.Get(core.HeadKey(core.RegisterPrefix(), ring.TokenOf(key).Hi, key))
		switch {
		case head.Register != nil && (err != nil || len(entry) > 0):
			n.w.history.violation(n.w, "%q: %s has a register in the head, but no empty entry for it", key, n.name())
		case len(entry) > 0 && !head.HasRegister && new(must(register.DecodeState(entry))).HasValue():
			n.w.history.violation(n.w, "%q: %s has accepted a value, but the head does not show it", key, n.name())
		}
	}
}

// checkDeadlines checks that the index of deadlines is incomplete, or has every entry that
// rebuilding it would create.
func (n *node) checkDeadlines(disk *storetest.Mem) {
	lower, upper := []byte{byte(core.SpaceDeadline)}, []byte{byte(core.SpaceDeadline) + 1}
	rebuilt := copyOf(disk)
	mustNot(rebuilt.DeleteRange(lower, upper, core.SyncLater))
	for _, s := range []core.Store{disk, rebuilt} {
		r := replica.New(replica.Options{Store: s, Prefix: core.DataPrefix(), ActorEpochs: &replica.ActorEpochs{}})
		mustNot(r.Deadlines.Build(func(int) error { return nil }))
	}
	mustNot(rebuilt.Scan(lower, upper, func(key, _ []byte) error {
		if _, err := disk.Get(key); err != nil {
			n.w.history.violation(n.w, "the index of deadlines of %s lacks the entry %q", n.name(), key)
		}
		return nil
	}))
}

// checkRecheck checks that a crash does not make the node skip unverified parts of its index of
// versions. distrusted has the tokens that were marked as unverified only in memory. The stored
// progress of the recheck must not have passed them.
func (n *node) checkRecheck(distrusted damage.Tokens) {
	var progress struct{ Next uint64 }
	if b := metaOn(n.store, "recheck"); b != nil {
		mustNot(json.Unmarshal(b, &progress))
	}
	for _, span := range distrusted.Without(unindexedOn(n.store)) {
		if span.First-progress.Next > math.MaxUint64/2 { // the pass wraps around
			n.w.history.violation(n.w, "%s has crashed before checking its versions from token %x, but will resume at %x", n.name(), span.First, progress.Next)
			return
		}
	}
}

// bounds holds the monotonic values of a node, which no crash may lower.
type bounds struct {
	epoch   uint64 // the acceptor refuses older epochs
	fence   uint64 // the node refuses all requests from older epochs
	ceiling distrib.Timestamp
}

func metaKey(name string) []byte { return append([]byte{byte(core.SpaceMeta)}, name...) }

func metaOn(disk core.Store, name string) []byte {
	b, err := disk.Get(metaKey(name))
	if errors.Is(err, core.ErrNotFound) {
		return nil
	}
	return must(b, err)
}

// numberOn returns an entry of core.SpaceMeta that has 8 bytes, or 0 if it is missing.
func numberOn(disk core.Store, name string) uint64 {
	return binary.BigEndian.Uint64(append(metaOn(disk, name), make([]byte, 8)...))
}

func boundsOn(disk core.Store) bounds {
	var progress struct{ Fence uint64 }
	if b := metaOn(disk, "move"); b != nil {
		mustNot(json.Unmarshal(b, &progress))
	}
	return bounds{numberOn(disk, "fence"), progress.Fence, distrib.Timestamp(numberOn(disk, "ceiling"))}
}

// openStore returns the node's store for the process. The stored bounds count as used, because
// earlier processes may have relied on them.
func (p *process) openStore() store {
	p.used = bounds{}
	if p.n.corruption == nil {
		p.used = boundsOn(p.n.store)
	}
	p.w.resumedFarAhead = p.w.resumedFarAhead || p.used.ceiling > distrib.TimestampOf(p.now().Add(hlc.MaxAhead))
	return store{p.n.store, p.n}
}

func (p *process) usedBounds() bounds {
	used := p.used
	if p.Recovery != nil {
		used.epoch = max(used.epoch, p.Recovery.Fence(0))
	}
	if p.Repairer != nil { // the node has adopted its view
		used.fence = max(used.fence, p.View().Topology.Fence)
	}
	return used
}

// noteRequest records the timestamp of a ballot that the process has chosen. It may exceed the
// ceiling if it follows a timestamp far ahead, or if the store has refused to raise the ceiling.
// A ballot follows such a timestamp only if it was ahead of the wall clock when it was first sent.
func (p *process) noteRequest(request []byte) {
	q := must(register.DecodeRequest(request))
	if q.Kind != register.Prepare || p.w.syncVisits == nil || p.n.corruption != nil {
		return
	}
	wasAhead := slices.Contains(p.ballotsAhead, q.Ballot)
	isAhead := p.w.mayStepBack() && q.Ballot.Time.Millis() > p.Time.Wall().UnixMilli()
	if isAhead && !wasAhead && q.Ballot.Time > distrib.Timestamp(numberOn(p.n.store, "ceiling")) {
		p.ballotsAhead = append(p.ballotsAhead, q.Ballot)
	}
	if isAhead || wasAhead || p.impaired {
		q.Ballot.Time = min(q.Ballot.Time, distrib.Timestamp(numberOn(p.n.store, "ceiling")))
	}
	p.used.ceiling = max(p.used.ceiling, q.Ballot.Time)
}

// lastingEntries has the prefixes of the metadata that must survive a dropped tail; see package
// recovery. "run" begins the incarnations of the node and of its peers.
var lastingEntries = []string{"run", "fence", "ceiling", "hand-off", "stale"}

// unfinishedEntries has the metadata that marks a replica as incomplete. Its deletion must survive
// a dropped tail, or the node would report a loss from which it has recovered.
var unfinishedEntries = []string{"refill", "registers", "lost"}

// checkLasting checks that a dropped tail cannot lose the lastingEntries that an event has written.
// It runs after each event, because the node may have sent those entries to its peers.
func (p *process) checkLasting() {
	if len(p.lasting) == 0 || p.dead {
		return
	}
	dropped := p.n.store.DropLastSync()
	for _, name := range p.lasting {
		if !bytes.Equal(metaOn(dropped, name), metaOn(p.n.store, name)) {
			p.w.history.violation(p.w, "%s has relied on a change of its entry %q, which a dropped tail would undo", p.n.name(), name)
		}
	}
	p.lasting = nil
}

// noteWrite records the entries that checkLasting must check. It also allows the process to lower
// its ceiling when its clock steps back.
func (p *process) noteWrite(ops []core.Op) {
	for _, op := range ops {
		if op.Key[0] != byte(core.SpaceMeta) || p.w.syncVisits == nil {
			continue
		}
		name := string(op.Key[1:])
		mustLast := slices.ContainsFunc(lastingEntries, func(prefix string) bool { return strings.HasPrefix(name, prefix) })
		if op.Delete {
			mustLast = slices.Contains(unfinishedEntries, name)
		}
		if mustLast {
			p.lasting = append(p.lasting, name)
		}
	}
	if p.w.mayStepBack() && len(ops) > 0 && bytes.Equal(ops[0].Key, metaKey("ceiling")) {
		p.used.ceiling = min(p.used.ceiling, distrib.Timestamp(binary.BigEndian.Uint64(ops[0].Value)))
	}
}

// mayStepBack reports whether a hybrid logical clock can have been more than hlc.MaxAhead ahead.
// That takes a wrong clock, or many restarts, each of which resumes from a higher ceiling.
func (w *world) mayStepBack() bool { return w.clocks != goodClocks || w.resumedFarAhead }
