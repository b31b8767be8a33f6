package core

import (
	"bytes"
	"encoding/binary"
	"hash/crc32"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
)

func TestContextRoundTrip(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		seen := vclock.Context(drawRecord(t))
		b := AppendContext(nil, []byte("k"), seen)
		got, err := DecodeContext([]byte("k"), b)
		require.NoError(t, err)
		require.Equal(t, seen.Append(nil), got.Append(nil))
		require.NotEmpty(t, b, "a write with an empty token would overwrite")
		b[rapid.IntRange(0, len(b)-1).Draw(t, "at")] ^= 1 << rapid.IntRange(0, 7).Draw(t, "bit")
		_, err = DecodeContext([]byte("k"), b)
		require.ErrorContains(t, err, "context is corrupt")
	})
}

func TestDecodeContextErrors(t *testing.T) {
	key := []byte("k")
	seen := vclock.Clock{}.With(vclock.Dot{Node: 1, ActorEpoch: 2, Counter: 3})
	good := AppendContext(nil, key, seen)
	body := good[:len(good)-4]
	withChecksum := func(b []byte) []byte {
		return binary.BigEndian.AppendUint32(bytes.Clone(b), crc32.Checksum(b, castagnoli))
	}
	for want, b := range map[string][]byte{
		"context of 5 bytes is too short":                                []byte("hello"),
		"crc32c want":                                                    []byte("hello, this is no context"),
		"context of 65537 bytes, the limit is 65536":                     make([]byte, MaxContextBytes+1),
		"context has format version 1, but this release supports only 2": withChecksum(append([]byte{1}, body[1:]...)),
		`context belongs to a key other than "k"`:                        AppendContext(nil, []byte("other"), seen),
		"context is corrupt: it has trailing bytes":                      withChecksum(append(bytes.Clone(body), 0)),
		"context is corrupt: decode clock: unexpected end of data":       withChecksum(body[:len(body)-1]),
		"context is corrupt: decode clock: encoding is not canonical":    withChecksum(append(bytes.Clone(body[:9]), 1, 1, 1, 0, 0)),
	} {
		_, err := DecodeContext(key, b)
		require.ErrorContains(t, err, want)
	}
	many := make(Record, distrib.MaxSiblings)
	for i := range many {
		past := vclock.Clock{}
		for n := range uint64(16) {
			past = past.With(vclock.Dot{Node: 1<<60 + n, ActorEpoch: 1 << 60, Counter: 1 << 40})
		}
		many[i] = distrib.Sibling{
			Dot:  vclock.Dot{Actor: vclock.Actor{Node: 1<<60 + uint64(100+i), ActorEpoch: 1 << 60}, Counter: 1 << 40},
			Op:   distrib.OpID{1, byte(i)},
			Past: past,
		}
	}
	_, err := DecodeContext(key, AppendContext(nil, key, vclock.Context(many)))
	require.NoError(t, err, "the limit leaves room for all siblings")
}

func FuzzDecodeContext(f *testing.F) {
	f.Add(AppendContext(nil, []byte("k"), vclock.Clock{}.With(vclock.Dot{Node: 1, Counter: 1})))
	f.Add([]byte("hello, this is no context"))
	f.Fuzz(func(t *testing.T, b []byte) {
		// Fix the checksum and the key hash, so that the fuzzer reaches the code after those
		// checks.
		if len(b) >= 4 {
			binary.BigEndian.PutUint32(b[len(b)-4:], crc32.Checksum(b[:len(b)-4], castagnoli))
		}
		if len(b) >= 9 {
			copy(b[1:9], AppendContext(nil, []byte("k"), vclock.Clock{}.With(vclock.Dot{Counter: 1}))[1:9])
			binary.BigEndian.PutUint32(b[len(b)-4:], crc32.Checksum(b[:len(b)-4], castagnoli))
		}
		if seen, err := DecodeContext([]byte("k"), b); err == nil && len(b) > 0 {
			require.True(t, bytes.Equal(b, AppendContext(nil, []byte("k"), seen)), "a context has exactly one encoding")
		}
	})
}
