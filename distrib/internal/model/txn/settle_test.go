package txn

import (
	"encoding/binary"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
)

// sampleRecord returns a commit record with a value and a tombstone.
func sampleRecord() CommitRecord {
	q := Request{Keys: []Key{{[]byte("a"), true}, {[]byte("b"), true}}, ID: distrib.OpID{1, 15: 2}, Since: 201, Checksum: 202}
	read := Read{core.Record{{Dot: vclock.Dot{Actor: vclock.Actor{ActorEpoch: 1}, Counter: 1}}}, 203}
	writes := []Write{{0, distrib.Value{Data: []byte("new"), Expires: 204}}, {1, distrib.Value{Deleted: true}}}
	return q.commitRecord(distrib.OpID{3, 15: 4}, 206, 205, []Read{read, read}, writes)
}

// Slots are stored, so this framing must never change. Package register freezes the operations.
func TestCommitRecordEncoding(t *testing.T) {
	record := sampleRecord()
	var want []byte
	for i := range record {
		record[i].Op.Expect = []byte("old") // the decoder does not keep nil and empty apart
		op := register.AppendOperation(nil, &record[i].Op)
		want = append(binary.AppendUvarint(append(want, 1, record[i].Key[0]), uint64(len(op))), op...)
	}
	require.Equal(t, want, record.encode())
	got, err := decodeCommitRecord(want)
	require.NoError(t, err)
	require.Equal(t, record, got)
}

func TestCommitRecordWithOtherOperation(t *testing.T) {
	_, err := decodeCommitRecord(CommitRecord{advance([]byte("a"), 1)}.encode())
	require.ErrorContains(t, err, "not Resolve")
}

func TestTruncatedCommitRecord(t *testing.T) {
	record := sampleRecord()
	b := record.encode()
	for cut := 1; cut < len(b); cut++ {
		if cut != len(record[:1].encode()) {
			_, err := decodeCommitRecord(b[:cut])
			require.Error(t, err, "truncated to %d of %d bytes", cut, len(b))
		}
	}
}

// FuzzCommitRecord checks that no input makes the decoder panic, and that accepted input re-encodes
// stably.
func FuzzCommitRecord(f *testing.F) {
	f.Add(sampleRecord().encode())
	f.Fuzz(func(t *testing.T, b []byte) {
		first, err := decodeCommitRecord(b)
		if err != nil {
			return
		}
		second, err := decodeCommitRecord(first.encode())
		require.NoError(t, err)
		require.Equal(t, first.encode(), second.encode())
	})
}
