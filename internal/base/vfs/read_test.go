package vfs_test

import (
	"bytes"
	"fmt"
	"io"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/base/vfs"
)

// forEachFS runs a test on the OS file system, on a Mem without direct I/O, and on Mems with
// several direct I/O alignments.
func forEachFS(t *testing.T, run func(t *testing.T, p testDir)) {
	t.Run("os", func(t *testing.T) { run(t, testDir{vfs.OS(nil), t.TempDir()}) })
	for _, unit := range []int{0, 512, 4096, 16384} {
		t.Run(fmt.Sprintf("mem %d", unit), func(t *testing.T) {
			m := vfs.NewMem()
			m.SetDirect(unit)
			run(t, testDir{m, "/"})
		})
	}
}

// TestReadFullAtAnywhere reads ranges that start and end around alignment boundaries, into aligned
// and misaligned buffers.
func TestReadFullAtAnywhere(t *testing.T) {
	const size = 20000
	whole := pattern(size)
	edges := []int{0, 1, 7, 511, 512, 513, 4095, 4096, 4097, 8191, 8192, 12289, 16384, 19999, 20000}
	forEachFS(t, func(t *testing.T, p testDir) {
		p.write(t, "f", vfs.Direct, whole)
		f, err := p.Open(p.at("f"), vfs.Direct)
		require.NoError(t, err)
		defer func() { require.NoError(t, f.Close()) }()
		for _, off := range edges {
			for _, end := range edges {
				if end < off {
					continue
				}
				for _, shift := range []int{0, 1, 512} {
					got := vfs.AlignedBuffer(size + shift + 1)[shift:][:end-off]
					require.NoError(t, vfs.ReadFullAt(f, got, int64(off)))
					require.Equal(t, whole[off:end], got, "range [%d, %d), buffer shifted by %d", off, end, shift)
				}
			}
		}
	})
}

func TestReadFullAtPastTheEnd(t *testing.T) {
	forEachFS(t, func(t *testing.T, p testDir) {
		for _, size := range []int{0, 1, 4096, 5000, 8192} {
			p.write(t, "f", vfs.Direct, pattern(size))
			f, err := p.Open(p.at("f"), vfs.Direct)
			require.NoError(t, err)
			for _, off := range []int{0, 1, size - 1, size, size + 1, size + 100000} {
				if off < 0 {
					continue
				}
				for _, n := range []int{size - off + 1, size - off + 4096, 32768} {
					if n <= 0 {
						continue
					}
					err := vfs.ReadFullAt(f, vfs.AlignedBuffer(n), int64(off))
					require.ErrorIs(t, err, io.ErrUnexpectedEOF, "%d bytes at offset %d, file size %d", n, off, size)
					require.NotErrorIs(t, err, io.EOF)
					require.ErrorContains(t, err, p.at("f"))
				}
			}
			require.NoError(t, vfs.ReadFullAt(f, nil, int64(size)))
			require.Error(t, vfs.ReadFullAt(f, make([]byte, 1), -1))
			require.NoError(t, f.Close())
		}
	})
}

// TestReadFullAtLarge reads several times the size of the bounce buffer.
func TestReadFullAtLarge(t *testing.T) {
	whole := pattern(5<<20 + 123)
	forEachFS(t, func(t *testing.T, p testDir) {
		p.write(t, "f", vfs.Direct, whole)
		f, err := p.Open(p.at("f"), vfs.Direct)
		require.NoError(t, err)
		got := make([]byte, len(whole)-77)
		require.NoError(t, vfs.ReadFullAt(f, got, 77))
		require.True(t, string(whole[77:]) == string(got))
		require.ErrorIs(t, vfs.ReadFullAt(f, got, 78), io.ErrUnexpectedEOF)
		require.NoError(t, f.Close())
	})
}

// TestReadFullAtShort checks that a short read fails and does not expose stale bytes from a pooled
// buffer.
func TestReadFullAtShort(t *testing.T) {
	for _, failure := range []error{io.EOF, vfs.ErrInjected} {
		fault := vfs.NewFault(vfs.NewMem())
		p := testDir{fault, "/"}
		p.write(t, "f", vfs.Direct, pattern(30000))
		f, err := p.Open("/f", vfs.Direct)
		require.NoError(t, err)
		for _, off := range []int64{0, 5} {
			rule := fault.Add(vfs.Rule{Ops: vfs.OpRead, Err: failure, Short: true})
			dirty := vfs.GetBuffer(20480)
			for i := range dirty {
				dirty[i] = 0xee
			}
			vfs.PutBuffer(dirty)
			got := make([]byte, 16384)
			err := vfs.ReadFullAt(f, got, off)
			want := failure
			if failure == io.EOF {
				want = io.ErrUnexpectedEOF
			}
			require.ErrorIs(t, err, want)
			require.False(t, bytes.Contains(got, []byte{0xee, 0xee}), "stale bytes from the pool reached the caller")
			require.Equal(t, 1, rule.Hits())
			fault.Clear()
		}
	}
}

func BenchmarkReadFullAt(b *testing.B) {
	m := vfs.NewMem()
	f, err := m.Create("f", vfs.Direct)
	require.NoError(b, err)
	_, err = f.WriteAt(vfs.AlignedBuffer(1<<20), 0)
	require.NoError(b, err)
	p := make([]byte, 4101)
	b.ReportAllocs()
	for b.Loop() {
		if err := vfs.ReadFullAt(f, p, 4000); err != nil {
			b.Fatal(err)
		}
	}
}
