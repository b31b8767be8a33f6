package service

import (
	"encoding/binary"
	"testing"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/quorum"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

// TestFrozenTokens checks the tokens that a client may take from one node to another during an
// upgrade.
func TestFrozenTokens(t *testing.T) {
	key, digest, actor := []byte("key"), []byte("digest"), vclock.Actor{Node: 2, ActorEpoch: 300}
	past := vclock.Clock{}.With(vclock.Dot{Actor: actor, Counter: 1}).With(vclock.Dot{Actor: actor, Counter: 4})
	s := testenv.Samples{}
	testenv.AddSample(s, "context", past, core.AppendContext(nil, key, past), func(b []byte) (vclock.Clock, error) {
		return core.DecodeContext(key, b)
	})
	server := &Server{opts: Options{Node: &fixedNode{Secret: []byte("secret")}}}
	ticket := &quorum.Ticket{Epoch: 200, W: 2, Unread: []uint64{3}, Version: distrib.Sibling{
		Dot: vclock.Dot{Actor: actor, Counter: 5}, Past: past, Value: distrib.Value{Data: []byte{}, Time: 6, Expires: 7},
	}}
	testenv.AddSample(s, "ticket", ticket, server.encodeTicket(ticket, key, digest), func(b []byte) (*quorum.Ticket, error) {
		return server.decodeTicket(b, key, digest)
	})
	siblings := []*api.Sibling{{Dot: &api.Dot{Node: 2, ActorEpoch: 300, Counter: 5}, Time: 6}, {Deleted: true}}
	for name, tag := range map[string]uint64{"watch tag": api.WatchTag(key, siblings), "scan tag": api.ScanTag(key, siblings, []byte("context"))} {
		testenv.AddSample(s, name, tag, binary.BigEndian.AppendUint64(nil, tag), func(b []byte) (uint64, error) {
			return binary.BigEndian.Uint64(b), nil
		})
	}
	testenv.FrozenSamples(t, "tokens", s)
}
