package rpcutil

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/cambiumdb/cambium/distrib/api"
)

// footprintOf returns the least footprint of any encoding of m.
func footprintOf(m protoreflect.Message) (p Footprint) {
	addMessage := func(inner protoreflect.Message) {
		p.Bytes += int64(messageBytes+fieldBytes*inner.Descriptor().Fields().Len()) + footprintOf(inner).Bytes
	}
	for d, v := range m.Range {
		switch {
		case d.IsList() && d.Message() != nil:
			p.Entries += v.List().Len()
			for i := range v.List().Len() {
				addMessage(v.List().Get(i).Message())
			}
		case d.IsList():
			p.Bytes += elementBytes * int64(v.List().Len())
		case d.Message() != nil:
			addMessage(v.Message())
		}
	}
	return p
}

// FuzzMeasure checks that Measure sees everything that the decoders allocate, and that it accepts
// every valid message.
func FuzzMeasure(f *testing.F) {
	for _, seed := range []string{
		"", "\x0a\x00\x0a\x02\x1a\x00", wideTag + "\x0a\x00", "\x0a\x80\x80\x80\x80\x80\x80\x80\x80\x80\x02\x0a\x00", "\x7b\x0c\x0a\x00",
		"\x12\x02\x12\x00", "\x12\x03\x01\x02\x03\x10\x04", "\x5a\x1012345678abcdefgh", "\x5a\x011234567\x00", string(nestedBatches(3)),
	} {
		f.Add([]byte(seed))
	}
	f.Fuzz(func(t *testing.T, message []byte) {
		for _, m := range []proto.Message{
			&api.BatchGetRequest{}, &api.BatchPutRequest{}, &api.ScanRequest{}, &api.SessionRequest{},
			&api.ImportRequest{}, &api.AdvanceRestoreRequest{}, &api.RecoverRequest{},
		} {
			got, err := Measure(message, m.ProtoReflect().Descriptor())
			if err != nil {
				require.True(t, strings.Contains(err.Error(), "levels deep") || proto.Unmarshal(message, m) != nil, "%T: %v", m, err)
				continue
			}
			if (Codec{}).Unmarshal(mem.BufferSlice{mem.SliceBuffer(message)}, m) != nil {
				continue
			}
			want := footprintOf(m.ProtoReflect())
			require.GreaterOrEqual(t, got.Bytes, want.Bytes, "%T", m)
			require.GreaterOrEqual(t, got.Entries, want.Entries, "%T", m)
			if _, isStrict := m.(vtMessage); isStrict { // reflection skips a field of the wrong wire type
				require.Equal(t, want.Entries, got.Entries, "%T", m)
			}
		}
	})
}
