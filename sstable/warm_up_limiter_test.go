package sstable

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestOneWarmUpReadAtATime(t *testing.T) {
	var l WarmUpLimiter
	reads := 0
	for range 3 {
		l.try(func() {
			reads++
			l.try(func() { t.Error("a second large read has started") })
		})
	}
	require.Equal(t, 3, reads)
}

func TestWarmUpIsUnlimitedByDefault(t *testing.T) {
	reads := 0
	ReaderOptions{}.WarmUp.try(func() { reads++ })
	require.Equal(t, 1, reads)
}
