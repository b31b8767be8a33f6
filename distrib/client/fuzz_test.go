package client

import (
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
)

// FuzzResponses checks that no message from a node makes the client panic.
func FuzzResponses(f *testing.F) {
	get := &api.GetResponse{
		Siblings: []*api.Sibling{{Value: []byte("v"), Dot: &api.Dot{Node: 1, ActorEpoch: 2, Counter: 3},
			Past: []*api.ClockEntry{{Node: 1, ActorEpoch: 2, Last: 2, Beyond: []*api.CounterRange{{First: 5, Last: 6}}}}}},
		Context:  []byte("c"),
		Answered: []*api.Ack{{Node: "n1", FallbackFor: "n2"}},
	}
	for _, m := range []proto.Message{
		get,
		&api.SessionResponse{Id: 7, Result: &api.SessionResponse_Get{Get: get}},
		&api.SessionResponse{
			Result: &api.SessionResponse_Batch{
				Batch: &api.SessionResponses{Responses: []*api.SessionResponse{{Id: 1}, {Id: 2, Result: &api.SessionResponse_Get{Get: get}}}},
			},
		},
		&api.SessionResponse{Id: 7, Result: &api.SessionResponse_Chunk{Chunk: &api.Chunk{Data: []byte("d"), Remaining: 1}}},
		&api.ScanResponse{Entries: []*api.ScanEntry{{Key: []byte("k"), Siblings: get.Siblings}}},
	} {
		b, err := proto.Marshal(m)
		if err != nil {
			f.Fatal(err)
		}
		f.Add(b)
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		var c Client
		var scan api.ScanResponse
		if scan.UnmarshalVT(b) == nil {
			for _, entry := range scan.GetEntries() {
				c.scanEntryFromProto(entry)
			}
		}
		var m api.SessionResponse
		if m.UnmarshalVT(b) != nil {
			return
		}
		chunks := chunkAssembler{}
		_ = eachResponse(&m, func(r *api.SessionResponse) error {
			if item := c.itemFromProto(nil, r.GetGet()); len(item.Siblings) > len(b) {
				t.Errorf("decoded %d siblings from only %d bytes", len(item.Siblings), len(b))
			}
			putFromProto(r.GetPut(), distrib.OpID{})
			c.swapFromProto(nil, r.GetCompareAndSwap(), distrib.OpID{})
			_ = c.errorFromProto(nil, r.GetFailure())
			_, _ = chunks.add(r.GetId(), r.GetChunk())
			return nil
		})
	})
}
