package gossip

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/base/decode"
	"github.com/cambiumdb/cambium/distrib/internal/base/version"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// metaVersion is the first byte of a node's metadata, which must fit in memberlist.MetaMaxSize.
// Releases of any version must be able to read each other's window, so fields are only appended.
const metaVersion = 2

// maxReleaseBytes limits the length of core.NodeState.Release.
const maxReleaseBytes = 48

// encodeMeta encodes the metadata of p: the version byte, then node ID, epoch, incarnation, data
// bytes and hint bytes as uvarints, then the compatibility window, the release and the problems as
// strings, each preceded by its length. A further uvarint is twice the write delay in milliseconds,
// plus 1 if the node is slow. The Redis address follows as a string, unless it is empty.
func encodeMeta(p core.Peer) []byte {
	s := p.State
	dst := []byte{metaVersion}
	for _, n := range []uint64{p.Node, s.Epoch, s.Incarnation, s.DataBytes, s.HintBytes} {
		dst = binary.AppendUvarint(dst, n)
	}
	redisAddr := truncate(s.RESP, core.MaxProblemBytes)
	for _, text := range []string{
		p.Versions.String(), truncate(s.Release, maxReleaseBytes), truncate(s.Problems, core.MaxProblemBytes-len(redisAddr)),
	} {
		dst = appendString(dst, text)
	}
	delay := uint64(s.WriteDelay.Milliseconds()) << 1
	if s.Slow {
		delay |= 1
	}
	dst = binary.AppendUvarint(dst, delay)
	if redisAddr == "" {
		return dst
	}
	return appendString(dst, redisAddr)
}

func truncate(text string, size int) string { return text[:min(len(text), size)] }

func appendString(dst []byte, text string) []byte {
	return append(binary.AppendUvarint(dst, uint64(len(text))), text...)
}

// parseMeta decodes the output of encodeMeta. It ignores trailing bytes, which a newer version may
// add.
func parseMeta(b []byte) (p core.Peer, err error) {
	if len(b) == 0 || b[0] != metaVersion {
		return core.Peer{}, errors.New("gossip metadata is from a release outside the compatibility window")
	}
	d := decode.Reader{Rest: b[1:]}
	s, window := &p.State, ""
	for _, n := range []*uint64{&p.Node, &s.Epoch, &s.Incarnation, &s.DataBytes, &s.HintBytes} {
		*n = d.Uvarint()
	}
	for _, text := range []*string{&window, &s.Release, &s.Problems} {
		*text = string(d.Take(d.Count(1)))
	}
	if d.Err != nil {
		return core.Peer{}, fmt.Errorf("decode gossip metadata: %w", d.Err)
	}
	delay := min(d.Uvarint(), math.MaxUint32) // 0 if it is missing
	s.WriteDelay, s.Slow = time.Duration(delay>>1)*time.Millisecond, delay&1 != 0
	s.RESP = string(d.Take(d.Count(1))) // empty if it is missing
	if p.Node == 0 {
		return core.Peer{}, errors.New("gossip metadata has the invalid node ID 0")
	}
	p.Versions = version.Parse(window)
	return p, nil
}
