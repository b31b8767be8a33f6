package sim

import (
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/proto"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/service"
)

// TestRequestCosts states the cost of each kind of request on a healthy cluster, with three owners
// and values of 1,000 bytes. Requests go to the key's first owner, as those of the Go client do.
// A change that raises a count needs a reason. A change that lowers one must lower it here too.
func TestRequestCosts(t *testing.T) {
	const one, quorum, all, linearizable = api.Consistency_ONE, api.Consistency_QUORUM, api.Consistency_ALL, api.Consistency_LINEARIZABLE
	var (
		get, put, remove = (*costedKey).get, (*costedKey).put, (*costedKey).delete
		reserve, swap    = (*costedKey).reserve, (*costedKey).swap
		batchGet         = (*costedKey).batchGet

		scan     = func(k *costedKey, level api.Consistency) { k.scan(level, false) }
		listKeys = func(k *costedKey, level api.Consistency) { k.scan(level, true) }

		resolve = (*costedKey).resolve

		readTwo  = func(k *costedKey, _ api.Consistency) { k.txn(&api.TxnItem{}) }
		writeTwo = func(k *costedKey, _ api.Consistency) { k.txn(&api.TxnItem{Write: &api.TxnItem_Value{Value: k.value}}) }
		failTwo  = func(k *costedKey, _ api.Consistency) {
			k.txn(&api.TxnItem{Expect: &api.TxnItem_ExpectAbsent{ExpectAbsent: true}, Write: &api.TxnItem_Value{}})
		}

		watchKey    = func(k *costedKey, level api.Consistency) { k.watch(level, false) }
		watchPrefix = func(k *costedKey, level api.Consistency) { k.watch(level, true) }

		useOrdered     = func(k *costedKey, _ api.Consistency) { k.namespace = ordered }
		putEventually  = func(k *costedKey, _ api.Consistency) { k.put(all) }
		putRegister    = func(k *costedKey, _ api.Consistency) { k.put(linearizable) }
		evictProposer  = func(k *costedKey, _ api.Consistency) { k.coordinator().Linear.Forget(k.stored()) }
		promoteAlways  = func(k *costedKey, _ api.Consistency) { k.namespace = alwaysLinearizable }
		useSecondOwner = func(k *costedKey, _ api.Consistency) { k.owner = 1 }
	)
	// With three nodes, a transaction's slot has the same owners as its keys.
	five, three := newScript(t, core.SyncNow), newScriptOf(t, 3, core.SyncNow, 0)
	for _, n := range slices.Concat(five.nodes, three.nodes) {
		n.store.OnChange = nil // the history knows nothing of these writes
	}
	for i, row := range []struct {
		name            string
		level           api.Consistency
		before, request steps
		want            cost // rounds, messages, lookups, values, writes, fsyncs
	}{
		{"get of an absent key", quorum, nil, steps{get}, cost{1, 1, 3, 0, 0, 0}},
		{"get", one, steps{putEventually}, steps{get}, cost{0, 0, 1, 1, 0, 0}},
		{"get", quorum, steps{putEventually}, steps{get}, cost{1, 1, 2, 1, 0, 0}},
		{"get", all, steps{putEventually}, steps{get}, cost{1, 2, 3, 1, 0, 0}},
		{"get of a register", quorum, steps{putRegister}, steps{get}, cost{1, 1, 2, 1, 0, 0}},
		{"get of an overwritten register", quorum, steps{putRegister, putEventually}, steps{get}, cost{1, 1, 3, 1, 0, 0}},
		{"batch get of one key", quorum, steps{putEventually}, steps{batchGet}, cost{1, 1, 2, 1, 0, 0}},
		{"get on another owner", quorum, steps{putEventually, useSecondOwner}, steps{get}, cost{1, 1, 2, 1, 0, 0}},

		{"idle watch", quorum, steps{put, get}, steps{watchKey}, cost{1, 1, 2, 0, 0, 0}},
		{"idle watch", linearizable, steps{put, get}, steps{watchKey}, cost{1, 1, 2, 0, 0, 0}},
		{"idle watch of a prefix", quorum, steps{useOrdered, put, get}, steps{watchPrefix}, cost{1, 1, 2, 0, 0, 0}},

		{"scan of one key", quorum, steps{useOrdered, put}, steps{scan}, cost{1, 1, 2, 2, 0, 0}},
		{"scan without values", quorum, steps{useOrdered, put}, steps{listKeys}, cost{1, 1, 2, 0, 0, 0}},

		{"first put", quorum, nil, steps{reserve, put}, cost{2, 3, 12, 0, 3, 3}},
		{"overwrite", one, steps{put}, steps{reserve, put}, cost{1, 2, 5, 0, 3, 3}},
		{"overwrite", quorum, steps{put}, steps{reserve, put}, cost{2, 3, 6, 0, 3, 3}},
		{"overwrite", all, steps{put}, steps{reserve, put}, cost{2, 4, 7, 0, 3, 3}},
		{"overwrite without a ticket", quorum, steps{put}, steps{put}, cost{2, 3, 6, 0, 3, 3}},
		{"overwrite of a register", quorum, steps{putRegister}, steps{reserve, put}, cost{2, 3, 9, 3, 3, 3}},
		{"put with a context", quorum, steps{put, get}, steps{reserve, put}, cost{1, 2, 4, 0, 3, 3}},
		{"delete", quorum, steps{put}, steps{remove}, cost{2, 3, 6, 0, 3, 3}},

		{"get of an absent key", linearizable, nil, steps{get}, cost{1, 1, 6, 0, 0, 0}},
		{"get of an eventual write", linearizable, steps{putEventually}, steps{get}, cost{1, 1, 5, 1, 0, 0}},
		{"get", linearizable, steps{put}, steps{get}, cost{1, 1, 3, 0, 0, 0}},
		{"get without a proposer", linearizable, steps{put, evictProposer}, steps{get}, cost{1, 1, 3, 1, 0, 0}},
		{"forwarded get", linearizable, steps{put, useSecondOwner}, steps{get}, cost{2, 2, 4, 0, 0, 0}},

		{"first put", linearizable, nil, steps{put}, cost{2, 4, 16, 2, 7, 4}},
		{"put over an eventual write", linearizable, steps{putEventually}, steps{put}, cost{2, 4, 15, 6, 7, 4}},
		{"put", linearizable, steps{put}, steps{put}, cost{2, 4, 10, 4, 5, 2}},
		{"put without a proposer", linearizable, steps{put, evictProposer}, steps{put}, cost{2, 4, 10, 6, 7, 4}},
		{"put with promote always", linearizable, steps{promoteAlways, put}, steps{put}, cost{1, 3, 8, 4, 5, 2}},
		{"swap", linearizable, steps{put}, steps{swap}, cost{2, 4, 10, 4, 5, 2}},
		{"failed swap", linearizable, steps{remove}, steps{swap}, cost{1, 1, 3, 0, 0, 0}},
		{"delete", linearizable, steps{put}, steps{remove}, cost{2, 4, 10, 2, 5, 2}},
		{"status of a lost write", linearizable, steps{put}, steps{resolve}, cost{2, 4, 9, 3, 3, 2}},

		// The lookups and writes leave out those of the slot. The two keys' queries return at
		// different times, so their accepts count as two rounds.
		{"transaction that reads two keys", linearizable, steps{writeTwo}, steps{readTwo}, cost{2, 4, 12, 0, 0, 0}},
		{"transaction that writes two keys", linearizable, steps{writeTwo}, steps{writeTwo}, cost{5, 11, 30, 16, 13, 12}},
		{"transaction with promote always", linearizable, steps{promoteAlways, writeTwo}, steps{writeTwo}, cost{3, 9, 26, 16, 13, 12}},
		{"transaction with a false condition", linearizable, steps{writeTwo}, steps{failTwo}, cost{5, 11, 24, 10, 10, 12}},
	} {
		for run := range 3 { // the keys have different owners
			s := five
			if strings.HasPrefix(row.name, "transaction") {
				s = three
				s.until("all slots are retired", func() bool { return !s.hasOpenTransactions() })
			}
			k := &costedKey{s: s, key: fmt.Appendf(nil, "cost%d.%d/", i, run), value: bytes.Repeat([]byte("v"), 1000)}
			assert.Equal(t, row.want, k.measure(row.level, row.before, row.request), "%s at %s, run %d", row.name, row.level, run)
		}
	}
}

type steps []func(*costedKey, api.Consistency)

// followUpTime is enough for the work that follows a response, such as a commit.
const followUpTime = 100 * time.Millisecond

// costedKey sends the requests for one key.
type costedKey struct {
	s               *script
	namespace       *core.Namespace // nil for the default one
	key, value      []byte
	owner           int    // the coordinator's index in the preference list
	context, ticket []byte // from the latest get and the latest reservation
	tag             uint64 // for a watch, from the latest get
}

// measure runs before, and then returns the cost of request.
func (k *costedKey) measure(level api.Consistency, before, request steps) cost {
	s := k.s
	s.renewClockCeilings()
	for _, step := range before {
		step(k, level)
		s.run(s.now + followUpTime)
	}
	for _, n := range s.nodes {
		mustNot(n.process.Data.Sync())
	}
	s.meter = &meter{key: k.key, value: k.value}
	for _, step := range request {
		step(k, level)
	}
	s.meter.answered = true
	s.run(s.now + followUpTime)
	measured := s.meter.cost
	require.Empty(s.t, s.pendingWork(), "a healthy cluster needs no hints and no repairs")
	return measured
}

// renewClockCeilings lets the ceilings of the hybrid logical clocks expire, and raises them. Their
// next periodic fsync then comes after the measurement.
func (s *script) renewClockCeilings() {
	s.run(s.now + 4*time.Second)
	for _, n := range s.nodes {
		n.process.Clock.Tick()
	}
}

func (k *costedKey) stored() []byte { return k.namespace.Stored(k.key) }

func (k *costedKey) namespaceName() string { return namespaceOf(string(k.stored())) }

func (k *costedKey) coordinator() *process { return k.s.owners(k.stored())[k.owner].process }

func (k *costedKey) call(q *api.SessionRequest) (response *api.SessionResponse) {
	k.coordinator().Service.Start(context.Background(), q, func(r *api.SessionResponse) { response = r })
	k.s.until("the request ends", func() bool { return response != nil })
	require.Nil(k.s.t, response.GetFailure())
	return response
}

func (k *costedKey) get(level api.Consistency) {
	q := &api.GetRequest{Namespace: k.namespaceName(), Key: k.key, Level: &api.Level{Consistency: level}}
	r := k.call(&api.SessionRequest{Op: &api.SessionRequest_Get{Get: q}}).GetGet()
	k.context = r.GetContext()
	k.tag = api.WatchTag(k.key, r.GetSiblings())
}

// watch waits for long enough that the node checks the key once.
func (k *costedKey) watch(level api.Consistency, isPrefix bool) {
	k.s.tokens = []ring.Token{ring.TokenOf(k.stored())} // see transport.omits
	q := &api.WatchRequest{Namespace: k.namespaceName(), Key: k.key, Prefix: isPrefix, Level: &api.Level{Consistency: level}, Tag: k.tag}
	stop := k.coordinator().Service.StartWatch(context.Background(), q, func(f *api.Failure) { k.s.t.Errorf("the idle watch ended: %v", f) })
	defer stop()
	k.s.until("the node checks the key", func() bool { return k.s.meter.lookups > 0 })
	k.s.run(k.s.now + followUpTime)
}

func (k *costedKey) resolve(api.Consistency) {
	id := distrib.OpID{1}
	q := &api.OpStatusRequest{Namespace: k.namespaceName(), Key: k.key, OpId: id[:], Since: 1}
	k.call(&api.SessionRequest{Op: &api.SessionRequest_OpStatus{OpStatus: q}})
}

func (k *costedKey) batchGet(level api.Consistency) {
	q := &api.BatchGetRequest{Gets: []*api.GetRequest{{Key: k.key, Level: &api.Level{Consistency: level}}}}
	var results []*api.SessionResponse
	p := k.coordinator()
	p.spawn(func() {
		response, err := p.Service.BatchGet(context.Background(), q)
		mustNot(err)
		results = response.GetResults()
	})
	k.s.until("the batch ends", func() bool { return results != nil })
	require.Nil(k.s.t, results[0].GetFailure())
}

func (k *costedKey) scan(level api.Consistency, keysOnly bool) {
	k.s.tokens = []ring.Token{ring.TokenOf(k.stored())} // see transport.omits
	q := &api.ScanRequest{Namespace: k.namespaceName(), Prefix: k.key, Level: &api.Level{Consistency: level}, KeysOnly: keysOnly}
	found := 0
	stream := service.ScanStream(context.Background(), func(r *api.ScanResponse) error {
		found += len(r.GetEntries())
		return nil
	})
	p := k.coordinator()
	p.spawn(func() { mustNot(p.Service.Scan(q, stream)) })
	k.s.until("the scan finds the key", func() bool { return found == 1 })
}

func (k *costedKey) reserve(level api.Consistency) {
	digest := sha256.Sum256(k.value)
	q := &api.ReserveRequest{Namespace: k.namespaceName(), Key: k.key, Level: &api.Level{Consistency: level}, ValueSha256: digest[:], Context: k.context}
	k.ticket = k.call(&api.SessionRequest{Op: &api.SessionRequest_Reserve{Reserve: q}}).GetReserve().GetTicket()
}

func (k *costedKey) put(level api.Consistency) {
	q := &api.PutRequest{Namespace: k.namespaceName(), Key: k.key, Level: &api.Level{Consistency: level}, Value: k.value, Ticket: k.ticket}
	k.call(&api.SessionRequest{Op: &api.SessionRequest_Put{Put: q}})
}

func (k *costedKey) delete(level api.Consistency) {
	q := &api.DeleteRequest{Namespace: k.namespaceName(), Key: k.key, Level: &api.Level{Consistency: level}}
	k.call(&api.SessionRequest{Op: &api.SessionRequest_Delete{Delete: q}})
}

func (k *costedKey) swap(api.Consistency) {
	q := &api.CompareAndSwapRequest{Namespace: k.namespaceName(), Key: k.key, Value: k.value}
	q.Expect = &api.CompareAndSwapRequest_ExpectValue{ExpectValue: k.value}
	k.call(&api.SessionRequest{Op: &api.SessionRequest_CompareAndSwap{CompareAndSwap: q}})
}

// txn runs a transaction with the same item for the key, and for another one with the same owners.
func (k *costedKey) txn(item *api.TxnItem) {
	first, second := proto.CloneOf(item), proto.CloneOf(item)
	first.Key = k.key
	for i := 0; i == 0 || !slices.Equal(k.s.owners(k.namespace.Stored(second.Key)), k.s.owners(k.stored())); i++ {
		second.Key = fmt.Append(slices.Clone(k.key), i)
	}
	q := &api.TxnRequest{Namespace: k.namespaceName(), Items: []*api.TxnItem{first, second}}
	k.call(&api.SessionRequest{Op: &api.SessionRequest_Txn{Txn: q}})
}
