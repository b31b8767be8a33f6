package sidecar

import (
	"bytes"
	"encoding/binary"
	"hash/crc32"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/base/corrupt"
	"github.com/cambiumdb/cambium/sstable/blob"
)

func exampleGarbageMap() (ManifestState, []BlobGarbage) {
	var few, none blob.DeadSet
	for _, at := range []uint64{1000, 30_000, 9_000_000} {
		few.Add(10, blob.Index{Offset: at, Size: 8000})
	}
	return ManifestState{DBID: "an id", Manifest: 300, ManifestBytes: 12345, ManifestCRC: 0xdeadbeef},
		[]BlobGarbage{{Num: 7, Punched: true, Dead: &few}, {Num: 900, Dead: &none}}
}

func TestGarbageMapRoundTrip(t *testing.T) {
	s, files := exampleGarbageMap()
	b := EncodeGarbageMap(s, files)
	got, err := DecodeGarbageMap("f", b, s)
	require.NoError(t, err)
	require.Len(t, got, 2)
	for i, f := range files {
		require.Equal(t, f.Num, got[i].Num)
		require.Equal(t, f.Punched, got[i].Punched)
		require.Equal(t, f.Dead.Encode(nil), got[i].Dead.Encode(nil))
	}
	got, err = DecodeGarbageMap("f", EncodeGarbageMap(s, nil), s)
	require.NoError(t, err)
	require.Empty(t, got)
}

// TestGarbageMapOfOtherManifest checks that the file is ignored if it belongs to another database
// or if the manifest has changed.
func TestGarbageMapOfOtherManifest(t *testing.T) {
	s, files := exampleGarbageMap()
	b := EncodeGarbageMap(s, files)
	for _, change := range []func(*ManifestState){
		func(s *ManifestState) { s.DBID = "another" },
		func(s *ManifestState) { s.DBID = "an i" },
		func(s *ManifestState) { s.Manifest++ },
		func(s *ManifestState) { s.ManifestBytes-- },
		func(s *ManifestState) { s.ManifestCRC ^= 1 },
	} {
		other := s
		change(&other)
		got, err := DecodeGarbageMap("f", b, other)
		require.NoError(t, err)
		require.Nil(t, got)
	}
}

// TestGarbageMapCorruption flips every byte, and truncates the file at every length both with and
// without a matching checksum.
func TestGarbageMapCorruption(t *testing.T) {
	s, files := exampleGarbageMap()
	good := EncodeGarbageMap(s, files)
	for n := range good {
		_, err := DecodeGarbageMap("f", good[:n], s)
		ce, ok := corrupt.As(err)
		require.True(t, ok, "truncated to %d bytes: %v", n, err)
		require.Equal(t, "f", ce.File)

		b := bytes.Clone(good)
		b[n] ^= 0x11
		_, err = DecodeGarbageMap("f", b, s)
		require.Error(t, err, "byte %d", n)
	}
	withChecksum := func(body []byte) []byte {
		return binary.LittleEndian.AppendUint32(body, crc32.Checksum(body, castagnoli))
	}
	body := good[:len(good)-4]
	for n := len(garbageMapHeader) + len(s.encode()); n < len(body); n++ {
		_, err := DecodeGarbageMap("f", withChecksum(bytes.Clone(body[:n])), s)
		require.Error(t, err, "truncated to %d bytes", n)
	}
	_, err := DecodeGarbageMap("f", withChecksum(append(bytes.Clone(body), 0)), s)
	require.ErrorContains(t, err, "unexpected bytes")
	_, err = DecodeGarbageMap("f", EncodeGarbageMap(s, []BlobGarbage{files[0], files[0]}), s)
	require.ErrorContains(t, err, "ascend")
}
