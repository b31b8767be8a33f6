package engine

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/lsm/batch"
	"github.com/cambiumdb/cambium/internal/lsm/ikey"
	"github.com/cambiumdb/cambium/wal"
)

// fixedUsage is a spaceUser that cannot free any space.
type fixedUsage struct{ readers *readerUsage }

var oneTable = spaceUsage{families: 1, files: treeSizes{stored: 1 << 20, largestTable: 1 << 20}}

func (fixedUsage) spaceUsage() (spaceUsage, bool) { return oneTable, true }
func (u fixedUsage) readerUsage() *readerUsage    { return u.readers }
func (fixedUsage) freeWAL(int64)                  {}
func (fixedUsage) startPurge(float64, bool) bool  { return false }
func (fixedUsage) removingFiles() bool            { return false }

func diskWithSpace(bytes int64, readers *readerUsage) *diskSpace {
	mem := vfs.NewMem()
	mem.SetCapacity(bytes)
	return &diskSpace{reserve: &reserveFS{FS: mem, dir: "."}, user: fixedUsage{readers}}
}

func TestDiskSpaceThresholds(t *testing.T) {
	needs := oneTable.needs(0)
	kinds := []ikey.Kind{ikey.KindRangeDelete, ikey.KindDelete, ikey.KindSet}
	for _, c := range []struct {
		space    int64
		readers  *readerUsage
		admitted int // a prefix of kinds
	}{
		{needs.put() + 16<<10, nil, 3},
		{needs.put(), nil, 2},
		{needs.purge(), nil, 2},
		{needs.purge(), &readerUsage{liveShare: 1}, 1},
		{needs.purge(), &readerUsage{liveShare: 0.5}, 2},
		{needs.flush(), nil, 1},
		{needs.flush() / 2, nil, 0},
	} {
		for i, kind := range kinds {
			rep := append(make([]byte, batch.HeaderLen), byte(kind), 1, 'a')
			if kind != ikey.KindDelete {
				rep = append(rep, 1, 'b')
			}
			_, err := diskWithSpace(c.space, c.readers).admit(t.Context(), rep, 1, wal.PerWrite)
			require.Equal(t, i >= c.admitted, errors.Is(err, ErrNoSpace), "%v with %+v", kind, c)
		}
	}
}

func TestReserveLimitExcludesGarbage(t *testing.T) {
	u := spaceUsage{files: treeSizes{stored: 4 << 30}, garbage: 4<<30 - 16<<20}
	require.EqualValues(t, 18<<20, u.needs(ampleFreeBytes).maxReserve)
}

func TestDiskSpaceClaims(t *testing.T) {
	s := diskWithSpace(8<<20, nil)
	check := func(wantAvailable int64, wantFits bool) {
		available, _ := s.measure(0, true)
		now, alone := s.fits(4 << 20)
		require.Equal(t, []any{wantAvailable, wantFits, true}, []any{available, now, alone})
	}
	s.claim(4 << 20)
	check(4<<20, false)
	wrote, release := s.useClaim(4 << 20)
	wrote(1 << 20) // the file system accounts for these bytes from now on
	check(5<<20, false)
	release()
	check(8<<20, true)
	require.Equal(t, oneTable.needs(0).put(), s.reserve.held())
}
