package diskspace

import (
	"bytes"
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/lsm/batch"
	"github.com/cambiumdb/cambium/internal/lsm/ikey"
	"github.com/cambiumdb/cambium/wal"
)

// fixedUsage is a User that cannot free any space.
type fixedUsage struct{ readers *ReaderUsage }

var oneTable = Usage{Families: 1, Files: TreeSizes{Stored: 1 << 20, LargestTable: 1 << 20}}

func (fixedUsage) Usage() (Usage, bool)          { return oneTable, true }
func (u fixedUsage) ReaderUsage() *ReaderUsage   { return u.readers }
func (fixedUsage) FreeWAL(int64)                 {}
func (fixedUsage) StartPurge(float64, bool) bool { return false }
func (fixedUsage) RemovingFiles() bool           { return false }

func diskWithSpace(bytes int64, readers *ReaderUsage) *Accountant {
	mem := vfs.NewMem()
	mem.SetCapacity(bytes)
	return &Accountant{Reserve: &ReserveFS{FS: mem, Dir: "."}, User: fixedUsage{readers}}
}

func TestDiskSpaceThresholds(t *testing.T) {
	needs := oneTable.needs(0)
	kinds := []ikey.Kind{ikey.KindRangeDelete, ikey.KindDelete, ikey.KindSet}
	for _, c := range []struct {
		space    int64
		readers  *ReaderUsage
		admitted int // a prefix of kinds
	}{
		{needs.Put() + 16<<10, nil, 3},
		{needs.Put(), nil, 2},
		{needs.purge(), nil, 2},
		{needs.purge(), &ReaderUsage{LiveShare: 1}, 1},
		{needs.purge(), &ReaderUsage{LiveShare: 0.5}, 2},
		{needs.flush(), nil, 1},
		{needs.flush() / 2, nil, 0},
	} {
		for i, kind := range kinds {
			rep := append(make([]byte, batch.HeaderLen), byte(kind), 1, 'a')
			if kind != ikey.KindDelete {
				rep = append(rep, 1, 'b')
			}
			_, err := diskWithSpace(c.space, c.readers).Admit(t.Context(), rep, 1, wal.PerWrite)
			require.Equal(t, i >= c.admitted, errors.Is(err, vfs.ErrNoSpace), "%v with %+v", kind, c)
		}
	}
}

func TestDiskSpaceClaims(t *testing.T) {
	s := diskWithSpace(8<<20, nil)
	check := func(wantAvailable int64, wantFits bool) {
		available, _ := s.Measure(0, true)
		now, alone := s.Fits(4 << 20)
		require.Equal(t, []any{wantAvailable, wantFits, true}, []any{available, now, alone})
	}
	s.Claim(4 << 20)
	check(4<<20, false)
	wrote, release := s.UseClaim(4 << 20)
	wrote(1 << 20) // the file system accounts for these bytes from now on
	check(5<<20, false)
	release()
	check(8<<20, true)
	require.Equal(t, oneTable.needs(0).Put(), s.Reserve.held())
}

func TestSmallerBatchIsAdvisedOnlyIfItFits(t *testing.T) {
	flush := oneTable.needs(0).flush()
	rep := append(make([]byte, batch.HeaderLen), bytes.Repeat([]byte{byte(ikey.KindDelete), 1, 'a'}, 4000)...)
	for space, advice := range map[int64]string{flush + 128<<10: "delete fewer keys", flush / 2: "drop a column family"} {
		_, err := diskWithSpace(space, nil).Admit(t.Context(), rep, 4000, wal.PerWrite)
		require.ErrorContains(t, err, advice)
	}
}
