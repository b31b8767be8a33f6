package compaction

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/lsm/filename"
	"github.com/cambiumdb/cambium/internal/lsm/ikey"
	"github.com/cambiumdb/cambium/internal/lsm/iterator"
	"github.com/cambiumdb/cambium/internal/lsm/manifest"
	"github.com/cambiumdb/cambium/sstable"
	"github.com/cambiumdb/cambium/sstable/blob"
	"github.com/cambiumdb/cambium/sstable/block"
)

// blobEnv returns the tree's Env with value separation for values of 50 bytes or more.
func blobEnv(tr *tree) *Env {
	env := tr.env()
	env.MinBlobSize, env.BlobCompression, env.BlobFileBytes = 50, block.Snappy, 4<<10
	return env
}

// installWithBlobs is like tree.install, but also tracks blob files. It does not remove them from
// disk.
func installWithBlobs(tr *tree, r *Result) {
	blobs := blobsAfter(tr.v, r.Edit)
	tr.install(r)
	tr.v.Blobs = blobs
}

// blobsAfter returns the blob files that have live values after e is applied to v.
func blobsAfter(v *manifest.Version, e *manifest.Edit) map[uint64]*manifest.Blob {
	blobs := maps.Clone(v.Blobs)
	for i := range e.BlobsAdded {
		blobs[e.BlobsAdded[i].Num] = &e.BlobsAdded[i]
	}
	for _, g := range e.BlobGarbage {
		b := *blobs[g.Num]
		b.GarbageCount += g.Count
		b.GarbageBytes += g.Bytes
		blobs[g.Num] = &b
		if b.GarbageCount == b.Count {
			delete(blobs, g.Num)
		}
	}
	return blobs
}

// readBlobValue returns the value that an encoded blob index refers to.
func readBlobValue(t testing.TB, env *Env, user, index []byte) []byte {
	idx, err := blob.DecodeIndex(index)
	require.NoError(t, err)
	r, release, err := env.OpenBlob(idx.File)
	require.NoError(t, err)
	defer release()
	value, err := r.Get(user, idx)
	require.NoError(t, err)
	return value
}

// valuesOf returns all values in the bottom level, resolving blob references.
func valuesOf(t *testing.T, tr *tree, env *Env) map[string]string {
	got := map[string]string{}
	for _, table := range tr.v.Levels[bottom] {
		r, release, err := env.OpenTable(table)
		require.NoError(t, err)
		it := r.NewIterator(sstable.IterOptions{})
		for ok := it.First(); ok; ok = it.Next() {
			v := bytes.Clone(it.Value())
			if it.Key().Kind() == ikey.KindBlobIndex {
				v = readBlobValue(t, env, it.Key().User, v)
			}
			got[string(it.Key().User)] = string(v)
		}
		require.NoError(t, it.Close())
		release()
	}
	return got
}

// buildBlobTree builds a tree whose bottom level references several blob files, some of which are
// mostly garbage. It also returns the expected contents.
func buildBlobTree(t *testing.T) (*tree, map[string]string) {
	tr := newTree(t, small)
	want := map[string]string{}
	for round := range 3 {
		for i := 0; i < 60; i += round + 1 {
			k, v := fmt.Sprintf("k%02d", i), fmt.Sprintf("%d-%d-%s", round, i, bytes.Repeat([]byte{byte('a' + i%26)}, 40+i*3))
			if i%2 == 0 {
				v = string(noise(i, round, 40+i*3))
			}
			tr.put(k, []byte(v))
			want[k] = v
		}
		r, err := flushWithBlobs(tr)
		require.NoError(t, err)
		require.Greater(t, len(r.Edit.BlobsAdded), 1, "want several blob files: one per compression type, each limited to 4 KiB")
		installWithBlobs(tr, r)
	}
	r, err := Run(context.Background(), blobEnv(tr), mergeL0(tr.v))
	require.NoError(t, err)
	require.Empty(t, r.Edit.BlobsAdded, "a regular compaction must not copy blob values")
	require.Zero(t, r.BlobBytesRelocated)
	installWithBlobs(tr, r)
	return tr, want
}

func noise(i, round, n int) []byte {
	out, x := make([]byte, n), uint32(i*7919+round*104729+1)
	for j := range out {
		x ^= x << 13
		x ^= x >> 17
		x ^= x << 5
		out[j] = byte(x)
	}
	return out
}

func flushWithBlobs(tr *tree) (*Result, error) {
	slices.SortFunc(tr.pending, func(a, b iterator.Entry) int { return ikey.Bytewise.CompareKeys(a.Key, b.Key) })
	r, err := Flush(context.Background(), blobEnv(tr), iterator.NewSlice(tr.pending), nil)
	if err == nil {
		tr.pending = nil
	}
	return r, err
}

func relocationPlan(tr *tree) *Plan {
	plan := newPlan(tr.v, Input{bottom, tr.v.Levels[bottom]}, bottom, reasonBlobGC)
	plan.RelocateBlobs = map[uint64]bool{}
	for num, b := range tr.v.Blobs {
		if b.GarbageCount > 0 {
			plan.RelocateBlobs[num] = true
		}
	}
	return plan
}

// TestRelocateBlobs checks that relocation preserves every value, removes all references to the
// selected blob files and leaves the other blob files unchanged.
func TestRelocateBlobs(t *testing.T) {
	tr, want := buildBlobTree(t)
	require.Equal(t, want, valuesOf(t, tr, blobEnv(tr)))
	before := maps.Clone(tr.v.Blobs)
	plan := relocationPlan(tr)
	require.NotEmpty(t, plan.RelocateBlobs)
	require.Less(t, len(plan.RelocateBlobs), len(before))
	env := blobEnv(tr)
	var written int64
	env.OnBlobWrite = func(reason string, n int64) {
		require.Equal(t, reasonBlobGC, reason)
		written += n
	}
	r, err := Run(context.Background(), env, plan)
	require.NoError(t, err)
	require.Positive(t, r.BlobBytesRelocated)
	require.Equal(t, r.In, r.Out)
	installWithBlobs(tr, r)
	require.Equal(t, want, valuesOf(t, tr, blobEnv(tr)))
	var added uint64
	for _, b := range r.Edit.BlobsAdded {
		added += b.Bytes
	}
	require.GreaterOrEqual(t, written, int64(added))
	for num, b := range before {
		if plan.RelocateBlobs[num] {
			require.NotContains(t, tr.v.Blobs, num)
		} else {
			require.Equal(t, b, tr.v.Blobs[num])
		}
	}
	live := map[uint64]manifest.BlobRef{}
	for _, table := range tr.v.Levels[bottom] {
		for _, ref := range table.Stats.BlobRefs {
			was := live[ref.Num]
			live[ref.Num] = manifest.BlobRef{Num: ref.Num, Count: was.Count + ref.Count, Bytes: was.Bytes + ref.Bytes}
		}
	}
	require.Len(t, live, len(tr.v.Blobs))
	for num, b := range tr.v.Blobs {
		require.Equal(t, manifest.BlobRef{Num: num, Count: b.Count - b.GarbageCount, Bytes: b.Bytes - b.GarbageBytes}, live[num])
	}
}

// TestBlobErrorAtEveryCall fails each file operation of a flush and of a blob relocation in turn.
// No new table or blob file may remain.
func TestBlobErrorAtEveryCall(t *testing.T) {
	jobs := map[string]func(tr *tree) (*Result, error){
		"relocate": func(tr *tree) (*Result, error) { return Run(context.Background(), blobEnv(tr), relocationPlan(tr)) },
		"flush": func(tr *tree) (*Result, error) {
			for i := range 80 {
				tr.put(fmt.Sprintf("k%02d", i), noise(i, 9, 100))
			}
			return flushWithBlobs(tr)
		},
	}
	for name, job := range jobs {
		t.Run(name, func(t *testing.T) {
			tr, want := buildBlobTree(t)
			names, err := tr.mem.List(treeDir)
			require.NoError(t, err)
			seq := tr.seq
			fault := vfs.NewFault(tr.mem)
			tr.fs = fault
			failed := 0
			for n := 0; ; n++ {
				tr.seq, tr.pending = seq, nil
				hit := fault.Add(vfs.Rule{Ops: vfs.OpAny &^ vfs.OpPreallocate, Skip: n, Err: vfs.ErrInjected})
				r, err := job(tr)
				fault.Clear()
				if err == nil {
					if hit.Hits() == 0 {
						break
					}
					for _, a := range r.Edit.Added { // closing a read-only file failed, which is harmless
						require.NoError(t, tr.mem.Remove(filename.Path(treeDir, filename.Table, a.Table.Num)))
					}
					for _, b := range r.Edit.BlobsAdded {
						require.NoError(t, tr.mem.Remove(filename.Path(treeDir, filename.Blob, b.Num)))
					}
					continue
				}
				failed++
				require.ErrorIs(t, err, vfs.ErrInjected)
				left, err := tr.mem.List(treeDir)
				require.NoError(t, err)
				require.Equal(t, names, left, "call %d", n)
			}
			require.Greater(t, failed, 10)
			require.Equal(t, want, valuesOf(t, tr, blobEnv(tr)))
		})
	}
}

// unreferencedRecords returns the records of a blob file that no table references.
func unreferencedRecords(t *testing.T, tr *tree, env *Env, num uint64) *blob.DeadSet {
	var live blob.LiveSet
	for _, tables := range tr.v.Levels {
		for _, table := range tables {
			r, release, err := env.OpenTable(table)
			require.NoError(t, err)
			it := r.NewIterator(sstable.IterOptions{})
			for ok := it.First(); ok; ok = it.Next() {
				if it.Key().Kind() != ikey.KindBlobIndex {
					continue
				}
				idx, err := blob.DecodeIndex(it.Value())
				require.NoError(t, err)
				if idx.File == num {
					live.Add(len(it.Key().User), idx)
				}
			}
			require.NoError(t, it.Close())
			release()
		}
	}
	r, release, err := env.OpenBlob(num)
	require.NoError(t, err)
	defer release()
	return live.Complement(r.End())
}

// TestDeadValues checks that Result.Dead reports exactly the records that no remaining table
// references. It must do so for every blob file with large values, and for no other file.
func TestDeadValues(t *testing.T) {
	tr := newTree(t, small)
	dead := map[uint64]*blob.DeadSet{}
	step := func(r *Result, err error) {
		t.Helper()
		require.NoError(t, err)
		for num, d := range r.Dead {
			if dead[num] == nil {
				dead[num] = &blob.DeadSet{}
			}
			dead[num].Union(d)
		}
		installWithBlobs(tr, r)
	}
	env := func() *Env {
		e := blobEnv(tr)
		e.BlobFileBytes, e.BlobCompression, e.Subcompactions, e.TargetFileBytes = 400<<10, block.None, 3, 1<<10
		return e
	}
	for round := range 4 {
		for i := 0; i < 90; i += round + 1 {
			n := 16_400 + i*37
			if round == 3 {
				n = 60 // produces a blob file with small values
			}
			tr.put(fmt.Sprintf("k%02d", i), noise(i, round, n))
		}
		tr.delete(fmt.Sprintf("k%02d", 10*round+5))
		slices.SortFunc(tr.pending, func(a, b iterator.Entry) int { return ikey.Bytewise.CompareKeys(a.Key, b.Key) })
		r, err := Flush(context.Background(), env(), iterator.NewSlice(tr.pending), nil)
		tr.pending = nil
		step(r, err)
		plan := mergeL0(tr.v)
		e := env()
		if round == 1 {
			e.Snapshots = []uint64{tr.seq / 2, tr.seq}
		}
		r, err = Run(context.Background(), e, plan)
		step(r, err)
	}
	require.NotEmpty(t, dead)
	holes := int64(0)
	for num, b := range tr.v.Blobs {
		if !ShouldPunchHoles(b) {
			require.NotContains(t, dead, num)
			continue
		}
		if dead[num] == nil {
			dead[num] = &blob.DeadSet{}
		}
		require.Equal(t, unreferencedRecords(t, tr, env(), num).Encode(nil), dead[num].Encode(nil), "%s", b)
		holes += dead[num].HoleBytes(vfs.HoleUnit)
	}
	require.Greater(t, holes, int64(300<<10))
}
