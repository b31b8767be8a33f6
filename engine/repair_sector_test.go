package engine_test

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/lsm/private"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
	"github.com/cambiumdb/cambium/sstable/block"
)

// newSectorFixture returns a closed database. Its newest table has a layout that depends on seed.
func newSectorFixture(t *testing.T, seed uint64) (f *damageFixture, table, blob string) {
	rng := rand.New(rand.NewPCG(seed, 0))
	f = newDamageFixture(t, engine.Leveled)
	private.Of(f.opts).RepairGrace = time.Hour
	private.Of(f.opts).ListL0Keys = rng.IntN(2) == 0
	f.opts.Compression = []engine.Compression{engine.NoCompression, engine.Snappy, engine.Zstd}[rng.IntN(3)]
	if rng.IntN(3) == 0 {
		f.opts.PartitionAbove(1)
	}
	f.opts.NoSurveys()
	lo, hi := fixtureKey(7), fixtureKey(8)
	if seed%5 == 4 {
		f.opts.Comparator = engine.ReverseBytewise()
		hi = fixtureKey(6)
	}
	f.reopen(func() {
		f.fs = vfs.NewMem()
		f.opts.FS = f.fs
	})
	if seed%4 != 3 { // otherwise the damaged table is the only one
		f.flush(0, 7, 10)
		require.NoError(t, f.Compact(nil, nil))
	}
	f.PauseCompactions()
	if rng.IntN(2) == 0 {
		require.NoError(t, f.DeleteRange(lo, hi, nil))
		f.model[string(lo)] = nil
	}
	for i := 0; i < fixtureKeys; i += 100 {
		value := make([]byte, 500+rng.IntN(3000))
		f.rng.Read(value)
		f.model[string(fixtureKey(i+1))] = value
		require.NoError(t, f.Put(fixtureKey(i+1), value, nil))
	}
	f.flush(0, 2<<rng.IntN(3), 20+rng.IntN(40))
	if seed%5 == 2 {
		var words []string
		for i := 0; i < fixtureKeys; i += 2 {
			key := string(fixtureKey(i))
			f.model[key] = fmt.Append(nil, rng.Uint64())
			words = append(words, key+"="+string(f.model[key]))
		}
		require.NoError(t, f.Ingest(makeTable(t, f.fs, "external", strings.Join(words, " "))))
	}
	table, blob = f.newest()
	require.NoError(t, f.Close())
	return f, table, blob
}

// sectorStarts returns the offsets of all sectors of a file, and of those that a slightly different
// length of the file would put around its footer. The first sector may start before the file.
func sectorStarts(size, sector int, rng *rand.Rand) (starts []int) {
	for at := 0; at < size; at += sector {
		starts = append(starts, at)
	}
	for range 4 {
		boundary := size - 1 - rng.IntN(60)
		starts = append(starts, boundary-sector, boundary)
	}
	return append(starts, size-53-sector+1, size-12-sector+1) // they end in the checksum type and in the version
}

// TestRepairEverySector overwrites each sector of a table and of a blob file with zeros and with
// random bytes, and repairs the database in each way.
func TestRepairEverySector(t *testing.T) {
	for i := range uint64(testenv.Size(2, 4, 30)) {
		seed := i + 2 // these two have an ingested table and a single one
		f, table, blob := newSectorFixture(t, seed)
		rng := rand.New(rand.NewPCG(seed, 1))
		sector := 4096
		if seed%6 == 5 {
			sector = 512
		}
		for _, name := range []string{table, blob} {
			intact := contentsOf(t, f.fs, "db/"+name)
			for _, at := range sectorStarts(len(intact), sector, rng) {
				for _, random := range []bool{false, true} {
					damaged := slices.Clone(intact)
					part := damaged[max(at, 0):min(at+sector, len(damaged))]
					clear(part)
					if random {
						f.rng.Read(part)
					}
					if bytes.Equal(damaged, intact) {
						continue
					}
					for _, how := range []string{"Repair", "RepairFiles", "Repair without a manifest"} {
						t.Run(fmt.Sprintf("seed %d %s at %d of %d random %t %s", seed, name, at, len(intact), random, how), func(t *testing.T) {
							fs := f.fs.CrashKeepAll()
							writeFile(t, fs, "db/"+name, damaged)
							repairSector(t, f, fs, how)
						})
					}
				}
			}
		}
	}
}

func repairSector(t *testing.T, f *damageFixture, fs *vfs.Mem, how string) {
	opts := *f.opts
	opts.FS, opts.Events, opts.Logger = fs, nil, nil
	report, err := engine.CheckWith(t.Context(), "db", &opts, nil)
	require.NoError(t, err)
	require.NotEmpty(t, report.Problems)
	for _, problem := range report.Problems {
		require.ErrorIs(t, problem, engine.ErrCorruption)
		require.NotErrorIs(t, problem, engine.ErrUnsupported)
	}
	if how == "Repair without a manifest" {
		require.NoError(t, errors.Join(fs.Remove("db/"+matching(t, fs, "db", "MANIFEST-*")[0]), fs.Remove("db/CAMBIUM-MIRROR")))
	}
	if how != "RepairFiles" {
		require.NoError(t, second(engine.Repair("db", &opts)))
	}
	db, err := engine.Open("db", &opts)
	if how == "RepairFiles" && errors.Is(err, engine.ErrCorruption) && len(tableFiles(t, fs)) == 1 {
		return // Open needs one table that it can open
	}
	require.NoError(t, err)
	defer db.Close()
	if how == "RepairFiles" {
		require.ErrorIs(t, db.Verify(t.Context()), engine.ErrCorruption)
		require.NoError(t, db.RepairFiles(t.Context(), nil))
	}
	report, err = engine.CheckWith(t.Context(), "db", &opts, nil)
	require.NoError(t, err)
	require.Empty(t, report.Problems)
	check := &damageFixture{t: t, model: f.model}
	check.reportedKeys(db, &opts)
	require.NoError(t, db.Compact(nil, nil))
	for key := range db.All(nil) {
		_, written := f.model[string(key)]
		require.True(t, written, "%q was never written", key)
	}
}

// A repair must not discard a table that a newer RocksDB could read, even without its footer.
func TestRepairRefusesUnknownFeatures(t *testing.T) {
	for feature, edit := range map[string]func(table, footer []byte){
		"format_version 9": func(_, footer []byte) { footer[41] = 9 },
		"checksum type 9": func(table, footer []byte) {
			footer[0] = 9
			table[len(table)-len(footer)-1]++ // the checksum of the metaindex
		},
		"KIND(0x1a)": func(table, footer []byte) {
			const blockLen = 3 + 9 + 1 + 8 + 1 // three lengths, the key, the value, the restart point and the compression type
			table[4] = 0x1a
			binary.LittleEndian.PutUint32(table[blockLen:], block.Checksum(block.ChecksumCRC32C, table[:blockLen]))
			clear(footer)
		},
	} {
		f := newDamageFixture(t, engine.Leveled)
		put(t, f.DB, "k=v")
		f.idle()
		name, _ := f.newest()
		require.NoError(t, f.Close())
		table := contentsOf(t, f.fs, "db/"+name)
		edit(table, table[len(table)-53:])
		writeFile(t, f.fs, "db/"+name, table)
		before := filesIn(t, f.fs, "db")
		requireUnknownFeature(t, second(engine.Repair("db", f.opts)), feature)
		require.Equal(t, before, filesIn(t, f.fs, "db"))
	}
}
