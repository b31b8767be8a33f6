package register

import (
	"bytes"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
)

// reencode has a function per message type that decodes a message and encodes it again.
var reencode = map[string]func(b []byte) ([]byte, error){
	"request": func(b []byte) ([]byte, error) {
		r, err := DecodeRequest(b)
		return AppendRequest(nil, &r), err
	},
	"reply": func(b []byte) ([]byte, error) {
		r, err := DecodeReply(b)
		return AppendReply(nil, &r), err
	},
	"operation": func(b []byte) ([]byte, error) {
		o, err := DecodeOperation(b)
		return AppendOperation(nil, &o), err
	},
	"result": func(b []byte) ([]byte, error) {
		r, err := DecodeResult(b)
		return AppendResult(nil, &r), err
	},
	"decisions": func(b []byte) ([]byte, error) {
		l, err := DecodeDecisions(b)
		return AppendDecisions(nil, l), err
	},
	"lagging": func(b []byte) ([]byte, error) {
		l, err := DecodeLagging(b, 9)
		return AppendLagging(nil, l), err
	},
}

// TestCodecRoundTrip checks that messages round-trip, and that truncated or extended input is
// rejected.
func TestCodecRoundTrip(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		s := drawState(t)
		next, have := drawBallot(t), drawBallot(t)
		request := Request{
			Kind:       RequestKind(rapid.IntRange(0, int(Query)).Draw(t, "kind")),
			Ballot:     s.Promised,
			Next:       next,
			Have:       have,
			Decided:    have,
			Digest:     rapid.Bool().Draw(t, "digest"),
			Intends:    rapid.Bool().Draw(t, "intends"),
			UseReserve: rapid.Bool().Draw(t, "useReserve"),
		}
		if request.Kind == Accept {
			request.Value = s.Value
		}
		got, err := DecodeRequest(AppendRequest(nil, &request))
		require.NoError(t, err)
		require.Equal(t, appendValue(nil, &request.Value), appendValue(nil, &got.Value))
		got.Value = request.Value
		require.Equal(t, request, got)

		reply := s.Step(1, &request, eventual("a")).Reply
		back, err := DecodeReply(AppendReply(nil, &reply))
		require.NoError(t, err)
		require.Equal(t, appendValue(nil, &reply.Value), appendValue(nil, &back.Value))
		require.Equal(t, vclock.Dots(reply.Data), vclock.Dots(back.Data))
		back.Value, back.Data = reply.Value, reply.Data
		require.Equal(t, reply, back)

		o := swap(7, rapid.String().Draw(t, "expect"), rapid.String().Draw(t, "value"))
		o.Context, o.Since, o.Retried = vclock.Context(s.Value.Record), next.Time, rapid.Bool().Draw(t, "retried")
		o.AllowUncommitted, o.NoEventualWrites = rapid.Bool().Draw(t, "uncommitted"), rapid.Bool().Draw(t, "no eventual writes")
		o.AllowLargeRecord = rapid.Bool().Draw(t, "large record")
		o.If = Condition(rapid.IntRange(0, int(IfVersion)).Draw(t, "condition"))
		o.Value.Expires = rapid.Int64().Draw(t, "expires")
		o.Kind = Kind(rapid.IntRange(0, int(Release)).Draw(t, "operation"))
		o.OmitValues = rapid.Bool().Draw(t, "omit values")
		if o.Kind == Get {
			o.IgnoreIntent, o.Retried = o.Retried, false
		}
		if o.If == IfVersion || o.Kind == Resolve {
			o.Version = rapid.Uint64().Draw(t, "version")
		}
		if o.Kind >= Intend {
			o.Txn = &TxnStep{Intent: drawIntent(t), ID: distrib.OpID{4, 15: 5}}
		}
		if o.Value.Deleted = rapid.Bool().Draw(t, "deleted"); o.Value.Deleted {
			o.Value.Data = nil
		}
		op, err := DecodeOperation(AppendOperation(nil, &o))
		require.NoError(t, err)
		require.True(t, bytes.Equal(o.Expect, op.Expect) && bytes.Equal(o.Value.Data, op.Value.Data))
		require.Equal(t, o.Context.Append(nil), op.Context.Append(nil))
		op.Expect, op.Value.Data, op.Context = o.Expect, o.Value.Data, o.Context
		require.Equal(t, o, op)

		result := Result{
			Op: distrib.OpID{3}, Outcome: Outcome(rapid.IntRange(1, int(Unknown)).Draw(t, "outcome")),
			Verdict: Verdict(rapid.IntRange(0, int(Withheld)).Draw(t, "verdict")), Version: 300,
			Record: s.Value.Record,
		}
		res, err := DecodeResult(AppendResult(nil, &result))
		require.NoError(t, err)
		require.Equal(t, vclock.Dots(result.Record), vclock.Dots(res.Record))
		res.Record = result.Record
		require.Equal(t, result, res)

		decisions := []Decision{{Key: []byte("k"), Ballot: s.Promised, Value: Value{Record: eventual("x")}}, {Key: []byte{}, Ballot: next}}
		list, err := DecodeDecisions(AppendDecisions(nil, decisions))
		require.NoError(t, err)
		require.Equal(t, decisions, list)
		lagging, err := DecodeLagging(AppendLagging(nil, []int{1, 8}), 9)
		require.NoError(t, err)
		require.Equal(t, []int{1, 8}, lagging)
		_, err = DecodeLagging(AppendLagging(nil, []int{9}), 9)
		require.Error(t, err)

		for name, b := range map[string][]byte{
			"decisions": AppendDecisions(nil, decisions),
			"lagging":   AppendLagging(nil, lagging),
			"request":   AppendRequest(nil, &request),
			"reply":     AppendReply(nil, &reply),
			"operation": AppendOperation(nil, &o),
			"result":    AppendResult(nil, &result),
		} {
			for cut := range b {
				_, err := reencode[name](b[:cut])
				require.Error(t, err, "%s truncated to %d of %d bytes", name, cut, len(b))
			}
			_, err := reencode[name](append(b, 0))
			require.Error(t, err, name)
		}
	})
}

// A node sends a Get with IgnoreIntent at any cluster version, so release 0.3.0 must decode it. The
// frozen samples show that the release knows the flag of Retried, which has no effect on a Get.
func TestIgnoreIntentNeedsNoNewEncoding(t *testing.T) {
	plain := AppendOperation(nil, &Operation{Kind: Get})
	retried := AppendOperation(nil, &Operation{Kind: Put, Retried: true})
	const flagsAt = 3
	plain[flagsAt] = retried[flagsAt]
	require.Equal(t, plain, AppendOperation(nil, &Operation{Kind: Get, IgnoreIntent: true}))
}

// FuzzDecode checks that no input makes a decoder panic, and that accepted input re-encodes stably.
func FuzzDecode(f *testing.F) {
	f.Add([]byte{wireVersion, 0, 0})
	f.Add(AppendRequest(nil, &Request{Kind: Accept, Ballot: Ballot{1, 2, 3, 4}}))
	f.Add(AppendResult(nil, &Result{Outcome: OK}))
	f.Add(AppendOperation(nil, &Operation{Kind: Put, ExpectType: distrib.TypeSet}))
	f.Add(AppendOperation(nil, &Operation{Kind: Put, If: IfVersion, Version: 300, OmitValues: true}))
	f.Add(AppendOperation(nil, &Operation{Kind: Resolve, Version: 300, Txn: &TxnStep{Intent: frozenIntent, ID: frozenOp}}))
	f.Add(AppendRequest(nil, &Request{Kind: Accept, Ballot: Ballot{1, 2, 3, 4}, Intends: true, Value: Value{Intent: &frozenIntent}}))
	f.Fuzz(func(t *testing.T, b []byte) {
		for name, decode := range reencode {
			first, err := decode(b)
			if err != nil {
				continue
			}
			second, err := decode(first)
			require.NoError(t, err, name)
			require.Equal(t, first, second, name)
		}
	})
}
