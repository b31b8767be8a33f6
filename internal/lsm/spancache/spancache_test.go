package spancache

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
)

func item(i int) []byte { return fmt.Appendf(nil, "%06d", i) }

func TestCacheIsBounded(t *testing.T) {
	var c Cache
	for i := range 2 * maxSpanBytes / spanOverhead {
		s := &Span{Lower: item(2 * i), Upper: item(2*i + 1)}
		require.True(t, c.Insert(s, nil))
		require.Same(t, s, c.Find(item(2*i), 0, 0, 0))
		require.Nil(t, c.Find(item(2*i+1), 0, 0, 0))
	}
	require.Len(t, c.List(), maxSpanBytes/c.List()[0].bytes())
}

func TestInsertNeedsSkippedSpan(t *testing.T) {
	var cache Cache
	require.False(t, cache.Insert(&Span{}, &Span{}), "insert must fail if the skipped span is no longer cached")
}
