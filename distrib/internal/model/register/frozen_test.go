package register

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/collection"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

func TestFrozenMessages(t *testing.T) {
	s := testenv.Samples{}
	addAcceptorSamples(s)
	addOperationSamples(s)
	addVersionsSamples(s)
	addCollectionSamples(t, s)
	testenv.FrozenSamples(t, "register", s)
}

var (
	frozenOp     = distrib.OpID{1, 15: 2}
	frozenActor  = vclock.Actor{Node: 2, ActorEpoch: 300}
	frozenPast   = vclock.Clock{}.With(vclock.Dot{Actor: frozenActor, Counter: 1})
	frozenRecord = core.Record{
		{Dot: vclock.Dot{Actor: frozenActor, Counter: 4}, Op: frozenOp, Past: frozenPast, Value: distrib.Value{Data: []byte("value"), Time: 5}},
	}
	frozenIntent = Intent{
		Attempt: distrib.OpID{3, 15: 4}, SlotVersion: 210, Coordinator: 215, Priority: 211, Grace: 212 * time.Millisecond,
		Time: 213, KeyVersion: 214,
	}
)

func addAcceptorSamples(s testenv.Samples) {
	at := func(time distrib.Timestamp) Ballot { return Ballot{Epoch: 200, Time: time, Node: 7, Incarnation: 8} }
	value := Value{
		Version: 201, ActorEpoch: 202, ReapedCounter: 203, LastCounter: 204, EvictedUpTo: 205, Record: frozenRecord,
		History: []HistoryEntry{{Op: frozenOp, Time: 206, Version: 207, Checksum: 208}},
	}
	held := value
	held.Intent = &frozenIntent
	for name, r := range map[string]Request{
		"intends":     {Kind: Accept, Ballot: at(3), Next: at(4), Value: held, Intends: true},
		"use reserve": {Kind: Accept, Ballot: at(3), Next: at(4), Value: value, UseReserve: true},
		"prepare":     {Kind: Prepare, Ballot: at(3), Have: at(2), Decided: at(1)},
		"accept":      {Kind: Accept, Ballot: at(3), Next: at(4), Value: value, Replaces: true},
		"query":       {Kind: Query, Digest: true},
		"no data":     {Kind: Query, OmitData: true},
		"ping":        {Kind: Ping},
		"attempt":     {Kind: Ping, Attempt: frozenIntent.Attempt},
	} {
		testenv.AddSample(s, "request/"+name, r, AppendRequest(nil, &r), DecodeRequest)
	}
	for name, r := range map[string]Reply{
		"value":   {Kind: Prepare, OK: true, Ballot: at(2), Promised: at(3), Accepted: at(1), Value: value, Data: frozenRecord},
		"omitted": {Kind: Query, OK: true, Accepted: at(1), Omitted: true},
		"copied":  {Kind: Accept, Copied: true, Fence: 300},
		"no data": {Kind: Query, DataOmitted: true},
		"learned": {Kind: Accept, Learned: true},
	} {
		testenv.AddSample(s, "reply/"+name, r, AppendReply(nil, &r), DecodeReply)
	}
	for name, state := range map[string]State{
		"promised": {Promised: at(2)},
		"accepted": {Promised: at(2), Accepted: at(1), Value: value},
		"copied":   {Promised: at(2), Accepted: at(1), Value: value, Copied: true},
		"held":     {Promised: at(2), Accepted: at(1), Value: held},
	} {
		testenv.AddSample(s, "state/"+name, state, AppendState(nil, &state), DecodeState)
	}
	decisions := []Decision{{Key: []byte("a"), Ballot: at(1)}, {Key: []byte("b"), Ballot: at(2), Value: value}}
	testenv.AddSample(s, "decisions", decisions, AppendDecisions(nil, decisions), DecodeDecisions)
	lagging := []int{0, 200}
	testenv.AddSample(s, "lagging", lagging, AppendLagging(nil, lagging), func(b []byte) ([]int, error) { return DecodeLagging(b, 201) })
}

func addOperationSamples(s testenv.Samples) {
	value := distrib.Value{Data: []byte("new"), Time: 5, Expires: 6}
	step := &TxnStep{Intent: frozenIntent, ID: distrib.OpID{5, 15: 6}}
	// Each flag has its own sample, so that two flags cannot swap their bits.
	for name, o := range map[string]Operation{
		"get":           {Kind: Get, If: Always, Value: value, AllowLargeRecord: true},
		"status":        {Kind: OpStatus, Value: value, Relayed: true},
		"continuation":  {Kind: Get, Value: value, Continuation: true},
		"barrier":       {Kind: Barrier, Value: value},
		"if absent":     {Kind: Put, If: IfAbsent, Value: value, Retried: true},
		"if value":      {Kind: Put, If: IfValue, Value: value, AllowUncommitted: true},
		"collection":    {Kind: Put, If: IfValue, Value: distrib.Value{Data: []byte("new"), Type: distrib.TypeList}, ExpectType: distrib.TypeSet},
		"if context":    {Kind: Put, If: IfContextDescends, Value: value, LastWriteWins: true},
		"if exists":     {Kind: Put, If: IfExists, Value: value, NoEventualWrites: true},
		"if written":    {Kind: Put, If: IfWritten, Value: distrib.Value{Deleted: true}},
		"if version":    {Kind: Put, If: IfVersion, Version: 204, Value: value},
		"ignore intent": {Kind: Get, Value: value, IgnoreIntent: true},
		"omit values":   {Kind: Get, Value: value, OmitValues: true},
		"intend":        {Kind: Intend, Value: value, Txn: step},
		"resolve":       {Kind: Resolve, Version: 204, Value: value, Txn: step},
		"release":       {Kind: Release, Value: value, Txn: step},
	} {
		o.ID, o.Expect, o.Context, o.Checksum, o.Since, o.Attempt = frozenOp, []byte("old"), frozenPast, 201, 202, 203
		testenv.AddSample(s, "operation/"+name, o, AppendOperation(nil, &o), DecodeOperation)
	}
	for name, r := range map[string]Result{
		"done":            {Outcome: OK, Verdict: Done, Op: frozenOp, Version: 200, Record: frozenRecord},
		"already applied": {Outcome: OK, Verdict: AlreadyApplied},
		"mismatch":        {Outcome: OK, Verdict: Mismatch},
		"siblings":        {Outcome: OK, Verdict: HasSiblings},
		"bad context":     {Outcome: OK, Verdict: BadContext},
		"ID reused":       {Outcome: OK, Verdict: IDReused},
		"aborted":         {Outcome: OK, Verdict: Aborted},
		"too large":       {Outcome: Failed, Verdict: TooLarge},
		"history expired": {Outcome: Unknown, Verdict: HistoryExpired},
		"history full":    {Outcome: Failed, Verdict: HistoryFull},
		"uncommitted":     {Outcome: OK, Verdict: Uncommitted},
		"withheld":        {Outcome: Failed, Verdict: Withheld, WithheldBytes: 1 << 20},
	} {
		testenv.AddSample(s, "result/"+name, r, AppendResult(nil, &r), DecodeResult)
	}
}

// addVersionsSamples adds entries of the index of versions, for both places of a register.
func addVersionsSamples(s testenv.Samples) {
	sibling := frozenRecord[0]
	sibling.Value = distrib.Value{Type: distrib.TypeSortedSet, Time: 5}
	for name, h := range map[string]core.Head{"inline": {Register: []byte("state")}, "covered": {Covered: [4]uint64{1, 2, 3, 400}}} {
		h.HasRegister = true
		h.LastDot = sibling.Dot
		h.Record = core.Record{sibling}
		h.External = []core.ExternalValue{{Bytes: 200}}
		testenv.AddSample(s, "versions/"+name, h, core.AppendVersions(nil, &h, h.Lengths()), core.DecodeVersions)
	}
}

// addCollectionSamples adds the data of each type, preceded by the type's number.
func addCollectionSamples(t *testing.T, s testenv.Samples) {
	a, b := []byte("a"), []byte("b")
	for typ, members := range map[distrib.Type][]collection.Member{
		distrib.TypeHash:      {{Name: b, Value: a}, {Name: a, Value: []byte{}}},
		distrib.TypeSet:       {{Name: b}, {Name: a}},
		distrib.TypeSortedSet: {{Name: b, Score: -1.5}, {Name: a, Score: 2}},
		distrib.TypeList:      {{Name: b}, {Name: a}, {Name: a}},
	} {
		data, err := collection.Encode(typ, members)
		require.NoError(t, err)
		testenv.AddSample(s, "collection/"+typ.String(), members, append([]byte{byte(typ)}, data...), func(b []byte) ([]collection.Member, error) {
			return collection.Decode(distrib.Type(b[0]), b[1:])
		})
	}
}
