package httpapi

import (
	"testing"

	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

func TestFrozenCursor(t *testing.T) {
	p := parameters{namespace: "ns", prefix: []byte("p"), start: []byte("pa"), end: []byte("pz"), reverse: true}
	c := cursor{bits: 56, first: 1 << 60, after: []byte("pk")}
	s := testenv.Samples{}
	testenv.AddSample(s, "cursor", c, []byte(p.encodeCursor(c)), func(b []byte) (cursor, error) {
		p.cursor = string(b)
		return p.decodeCursor()
	})
	testenv.FrozenSamples(t, "http", s)
}
