package vfs_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

func TestMemPaths(t *testing.T) {
	p := testDir{vfs.NewMem(), "/"}
	require.NoError(t, p.MkdirAll("a/b"))
	p.write(t, "a/b/f", vfs.Buffered, []byte("x"))
	for _, name := range []string{"a/b/f", "/a/b/f", "./a//b/../b/f", "/../a/b/f"} {
		_, err := p.Stat(name)
		require.NoError(t, err, name)
	}
	for _, dir := range []string{"", ".", "/"} {
		names, err := p.List(dir)
		require.NoError(t, err)
		require.Equal(t, []string{"a"}, names)
	}
	require.Error(t, p.Rename("/a", "/a/b/c"), "move a directory into itself")
	require.NoError(t, p.Rename("/a", "/z"))
	require.Equal(t, "x", string(p.read(t, "z/b/f", vfs.Buffered)))
	_, err := p.Create("/", vfs.Buffered)
	require.Error(t, err)
	_, err = p.Create("/z/b/f/g", vfs.Buffered)
	require.Error(t, err, "the parent is a file")
}

func TestMemStrictDirect(t *testing.T) {
	m := vfs.NewMem()
	m.SetDirect(512)
	f, err := m.Create("f", vfs.Direct)
	require.NoError(t, err)
	buf := vfs.AlignedBuffer(8192)
	transfers := map[string]struct {
		p   []byte
		off int64
	}{
		"offset":  {buf[:512], 100},
		"length":  {buf[:511], 512},
		"address": {buf[1:513], 512},
	}
	for name, x := range transfers {
		_, err := f.WriteAt(x.p, x.off)
		require.ErrorContains(t, err, "not aligned to 512", name)
		_, err = f.ReadAt(x.p, x.off)
		require.ErrorContains(t, err, "not aligned to 512", name)
	}
	size, err := f.Size()
	require.NoError(t, err)
	require.Zero(t, size, "misaligned writes must not change the file")
	_, err = f.WriteAt(buf[512:1536], 1024)
	require.NoError(t, err)
	m.SetStrictAlignment(false)
	_, err = f.WriteAt(buf[1:12], 3)
	require.NoError(t, err)
}

func TestMemCapacity(t *testing.T) {
	m := vfs.NewMem()
	m.SetCapacity(10 * 4096)
	free := func() int64 {
		n, err := m.Free("/")
		require.NoError(t, err)
		return n
	}
	f, err := m.Create("f", vfs.Buffered)
	require.NoError(t, err)
	n, err := f.WriteAt(make([]byte, 4096*4+1), 0)
	require.NoError(t, err)
	require.Equal(t, 4096*4+1, n)
	require.EqualValues(t, 5*4096, free(), "space is counted in whole pages")
	require.NoError(t, f.Preallocate(8*4096))
	require.EqualValues(t, 2*4096, free())
	n, err = f.WriteAt(make([]byte, 4096*6), 7*4096)
	require.ErrorIs(t, err, vfs.ErrNoSpace)
	require.Equal(t, 3*4096, n, "the part that fits must be written")
	size, err := f.Size()
	require.NoError(t, err)
	require.EqualValues(t, 10*4096, size)
	_, err = f.WriteAt(make([]byte, 100), 5000)
	require.NoError(t, err, "overwriting allocated pages needs no free space")

	g, err := m.Create("g", vfs.Buffered)
	require.NoError(t, err)
	require.ErrorIs(t, g.Preallocate(1), vfs.ErrNoSpace)
	require.NoError(t, f.Truncate(4097))
	require.EqualValues(t, 8*4096, free())
	require.NoError(t, g.Preallocate(4096))
	require.NoError(t, m.Remove("f"))
	require.EqualValues(t, 7*4096, free(), "a removed file must keep its space while it is open")
	require.NoError(t, f.Close())
	require.EqualValues(t, 9*4096, free())
	require.NoError(t, m.Rename("g", "h"))
	require.EqualValues(t, 9*4096, free())
	again, err := m.OpenReadWrite("h", vfs.Buffered)
	require.NoError(t, err)
	require.NoError(t, again.Truncate(0))
	require.EqualValues(t, 10*4096, free())
	require.NoError(t, again.Preallocate(1))
	require.NoError(t, again.Close())

	after := m.CrashKeepAll()
	n64, err := after.Free("/")
	require.NoError(t, err)
	require.EqualValues(t, 9*4096, n64)
	require.NoError(t, g.Close())
}

// crashes simulates many crashes of m and returns the distinct results of inspect, sorted.
func crashes(m *vfs.Mem, inspect func(*vfs.Mem) string) []string {
	seen := map[string]bool{inspect(m.CrashKeepAll()): true, inspect(m.CrashLoseUnsynced()): true}
	for seed := range uint64(300) {
		seen[inspect(m.Crash(rand.New(rand.NewPCG(seed, 1))))] = true
	}
	var texts []string
	for text := range seen {
		texts = append(texts, text)
	}
	slices.Sort(texts)
	return texts
}

// tree returns a function that describes the root directory. It prints each file's name and the
// first byte of each of its pages, with "." for zero.
func tree(t *testing.T) func(*vfs.Mem) string {
	return func(m *vfs.Mem) string {
		names, err := m.List("/")
		require.NoError(t, err)
		var b strings.Builder
		for _, name := range names {
			b.WriteString(name + "=")
			content := string(testDir{m, "/"}.read(t, name, vfs.Buffered))
			for len(content) > 0 {
				page := content[:min(len(content), 4096)]
				content = content[len(page):]
				letter := strings.ReplaceAll(page[:1], "\x00", ".")
				if strings.Trim(page, page[:1]) != "" {
					letter = "?" + letter // torn page
				}
				b.WriteString(letter)
			}
			b.WriteString(" ")
		}
		return strings.TrimSpace(b.String())
	}
}

// put writes one page for each letter, filled with that letter, starting at page index at.
func put(t *testing.T, f vfs.File, at int, letters string) {
	t.Helper()
	for i, letter := range letters {
		page := vfs.AlignedBuffer(4096)
		for j := range page {
			page[j] = byte(letter)
		}
		_, err := f.WriteAt(page, int64(at+i)*4096)
		require.NoError(t, err)
	}
}

func TestMemCrashOutcomes(t *testing.T) {
	create := func(t *testing.T, m *vfs.Mem, name, letters string) vfs.File {
		f, err := m.Create(name, vfs.Direct)
		require.NoError(t, err)
		put(t, f, 0, letters)
		return f
	}
	durable := func(t *testing.T, m *vfs.Mem, name, letters string) vfs.File {
		f := create(t, m, name, letters)
		require.NoError(t, f.Sync())
		require.NoError(t, m.SyncDir("/"))
		return f
	}
	cases := []struct {
		name string
		run  func(t *testing.T, m *vfs.Mem)
		want []string // all possible states after a crash
	}{
		{"file and directory synced", func(t *testing.T, m *vfs.Mem) {
			durable(t, m, "f", "ab")
		}, []string{"f=ab"}},
		{"file synced but directory not", func(t *testing.T, m *vfs.Mem) {
			require.NoError(t, create(t, m, "f", "ab").Sync())
		}, []string{"", "f=ab"}},
		{"directory synced but file not", func(t *testing.T, m *vfs.Mem) {
			create(t, m, "f", "ab")
			require.NoError(t, m.SyncDir("/"))
		}, []string{"f=", "f=.", "f=..", "f=.b", "f=a", "f=a.", "f=ab"}},
		{"pages overwritten in place", func(t *testing.T, m *vfs.Mem) {
			f := durable(t, m, "f", "abc")
			put(t, f, 0, "x")
			put(t, f, 2, "z")
		}, []string{"f=abc", "f=abz", "f=xbc", "f=xbz"}},
		{"a page written twice", func(t *testing.T, m *vfs.Mem) {
			f := durable(t, m, "f", "a")
			put(t, f, 0, "b")
			put(t, f, 0, "c")
		}, []string{"f=a", "f=b", "f=c"}},
		{"preallocated and synced, then written", func(t *testing.T, m *vfs.Mem) {
			f := create(t, m, "f", "")
			require.NoError(t, f.Preallocate(8192))
			require.NoError(t, f.Sync())
			require.NoError(t, m.SyncDir("/"))
			put(t, f, 0, "ab")
		}, []string{"f=..", "f=.b", "f=a.", "f=ab"}},
		{"truncated and not synced", func(t *testing.T, m *vfs.Mem) {
			f := durable(t, m, "f", "abc")
			require.NoError(t, f.Truncate(4096))
		}, []string{"f=a", "f=abc"}},
		{"truncated and synced", func(t *testing.T, m *vfs.Mem) {
			f := durable(t, m, "f", "abc")
			require.NoError(t, f.Truncate(4096))
			require.NoError(t, f.Sync())
		}, []string{"f=a"}},
		{"truncated and extended again", func(t *testing.T, m *vfs.Mem) {
			f := durable(t, m, "f", "a")
			require.NoError(t, f.Truncate(0))
			require.NoError(t, f.Truncate(4096))
		}, []string{"f=", "f=.", "f=a"}},
		{"rename over an existing file", func(t *testing.T, m *vfs.Mem) {
			durable(t, m, "f", "a")
			durable(t, m, "tmp", "b")
			require.NoError(t, m.Rename("tmp", "f"))
		}, []string{"f=a tmp=b", "f=b"}},
		{"rename of a new file", func(t *testing.T, m *vfs.Mem) {
			durable(t, m, "f", "a")
			require.NoError(t, create(t, m, "tmp", "b").Sync())
			require.NoError(t, m.Rename("tmp", "f"))
		}, []string{"f=a", "f=a tmp=b", "f=b"}},
		{"renamed and old name reused", func(t *testing.T, m *vfs.Mem) {
			durable(t, m, "f", "a")
			require.NoError(t, m.Rename("f", "g"))
			require.NoError(t, create(t, m, "f", "b").Sync())
		}, []string{"f=a", "f=b g=a", "g=a"}},
		{"removed", func(t *testing.T, m *vfs.Mem) {
			durable(t, m, "f", "a")
			require.NoError(t, m.Remove("f"))
		}, []string{"", "f=a"}},
		{"two independent creations", func(t *testing.T, m *vfs.Mem) {
			require.NoError(t, create(t, m, "f", "a").Sync())
			require.NoError(t, create(t, m, "g", "b").Sync())
		}, []string{"", "f=a", "f=a g=b", "g=b"}},
		{"hard links share contents", func(t *testing.T, m *vfs.Mem) {
			f := durable(t, m, "f", "a")
			require.NoError(t, m.Link("f", "g"))
			require.NoError(t, m.SyncDir("/"))
			put(t, f, 0, "b")
		}, []string{"f=a g=a", "f=b g=b"}},
		{"truncated and written again", func(t *testing.T, m *vfs.Mem) {
			f := durable(t, m, "f", "a")
			require.NoError(t, f.Truncate(0))
			put(t, f, 0, "b")
		}, []string{"f=", "f=.", "f=a", "f=b"}},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			m := vfs.NewMem()
			c.run(t, m)
			now := tree(t)(m)
			require.Equal(t, c.want, crashes(m, tree(t)))
			require.Equal(t, now, tree(t)(m.CrashKeepAll()), "CrashKeepAll must lose nothing")
			require.Equal(t, now, tree(t)(m), "Crash must not modify the original")
			again := m.Crash(rand.New(rand.NewPCG(5, 5)))
			require.Equal(t, tree(t)(again), tree(t)(m.Crash(rand.New(rand.NewPCG(5, 5)))), "the same seed must give the same result")
			require.Equal(t, []string{tree(t)(again)}, crashes(again, tree(t)), "the state after a crash must be durable")
		})
	}
}

// TestMemCrashAfterManyResizes extends a file far more than maxSizes times and checks that a crash
// can still revert it to its durable size.
func TestMemCrashAfterManyResizes(t *testing.T) {
	m := vfs.NewMem()
	f, err := m.Create("f", vfs.Buffered)
	require.NoError(t, err)
	_, err = f.WriteAt([]byte("durable"), 0)
	require.NoError(t, err)
	require.NoError(t, f.Sync())
	require.NoError(t, m.SyncDir("/"))
	for i := range int64(500) {
		_, err := f.WriteAt([]byte("x"), 7+i)
		require.NoError(t, err)
	}
	require.Equal(t, "durable", string(testDir{m.CrashLoseUnsynced(), "/"}.read(t, "f", vfs.Buffered)))
	sizes := crashes(m, func(m *vfs.Mem) string {
		return fmt.Sprintf("%03d", len(testDir{m, "/"}.read(t, "f", vfs.Buffered)))
	})
	require.Equal(t, "007", sizes[0])
	require.Equal(t, "507", sizes[len(sizes)-1])
	require.Greater(t, len(sizes), 10)
}

func TestMemCrashDirectories(t *testing.T) {
	m := vfs.NewMem()
	require.NoError(t, m.MkdirAll("a/b"))
	p := testDir{m, "/a/b"}
	p.write(t, "f", vfs.Direct, []byte("x"))
	require.NoError(t, m.SyncDir("a/b"))
	require.NoError(t, m.SyncDir("a"))
	_, err := m.CrashLoseUnsynced().Stat("a")
	require.Error(t, err, "the root directory was not synced")
	require.NoError(t, m.SyncDir("/"))
	require.Equal(t, "x", string(testDir{m.CrashLoseUnsynced(), "/a/b"}.read(t, "f", vfs.Direct)))

	// A rename between directories is one operation. Syncing either directory makes it durable,
	// along with the earlier operations that it depends on.
	require.NoError(t, m.Rename("a/b/f", "a/g"))
	require.NoError(t, m.SyncDir("a"))
	after := m.CrashLoseUnsynced()
	_, err = after.Stat("a/g")
	require.NoError(t, err)
	_, err = after.Stat("a/b/f")
	require.Error(t, err)

	testDir{m, "/"}.write(t, "a/b/h", vfs.Direct, []byte("y"))
	require.NoError(t, m.Rename("a/b/h", "a/h"))
	require.NoError(t, m.SyncDir("a"))
	for seed := range testenv.Seeds(t, uint64(20)) {
		after := m.Crash(rand.New(rand.NewPCG(seed, 0)))
		_, err = after.Stat("a/h")
		require.NoError(t, err)
		_, err = after.Stat("a/b/h")
		require.Error(t, err, "the old name must not reappear after a durable rename")
	}
}

// TestMemCrashReleasesLocks checks that a lock held before a crash can be acquired after it.
func TestMemCrashReleasesLocks(t *testing.T) {
	m := vfs.NewMem()
	lock, err := m.Lock("LOCK")
	require.NoError(t, err)
	after := m.CrashKeepAll()
	other, err := after.Lock("LOCK")
	require.NoError(t, err)
	require.NoError(t, lock.Close(), "release the lock taken before the crash")
	_, err = after.Lock("LOCK")
	require.ErrorIs(t, err, vfs.ErrLocked)
	require.NoError(t, other.Close())
}

// publish replaces the file CURRENT. It skips the step named by without ("sync" or "syncdir").
func publish(m *vfs.Mem, content, without string) error {
	f, err := m.Create("tmp", vfs.Buffered)
	if err != nil {
		return err
	}
	if _, err := f.WriteAt([]byte(content), 0); err != nil {
		return err
	}
	if without != "sync" {
		if err := f.Sync(); err != nil {
			return err
		}
	}
	if err := f.Close(); err != nil {
		return err
	}
	if err := m.Rename("tmp", "CURRENT"); err != nil || without == "syncdir" {
		return err
	}
	return m.SyncDir("/")
}

// TestMemCrashAtEverySyncPoint uses the sync hook to crash during an atomic file replacement. A
// correct replacement always leaves the old or the new contents, and the new contents once it has
// finished. The crashes must expose a missing Sync or SyncDir.
func TestMemCrashAtEverySyncPoint(t *testing.T) {
	outcomes := func(without string) []string {
		m := vfs.NewMem()
		require.NoError(t, publish(m, "old", ""))
		seen := map[string]bool{}
		inspect := func(when string) {
			for seed := range testenv.Seeds(t, uint64(50)) {
				after := m.Crash(rand.New(rand.NewPCG(seed, 2)))
				seen[when+":"+string(testDir{after, "/"}.read(t, "CURRENT", vfs.Buffered))] = true
			}
		}
		m.SetSyncHook(func(op, name string) { inspect("during") })
		require.NoError(t, publish(m, "new", without))
		m.SetSyncHook(nil)
		inspect("after")
		var list []string
		for s := range seen {
			list = append(list, s)
		}
		slices.Sort(list)
		return list
	}
	require.Equal(t, []string{"after:new", "during:new", "during:old"}, outcomes(""))
	require.Contains(t, outcomes("sync"), "after:", "skipping Sync must be able to leave CURRENT empty")
	require.Contains(t, outcomes("syncdir"), "after:old")
}

func TestMemSyncHook(t *testing.T) {
	m := vfs.NewMem()
	var calls []string
	m.SetSyncHook(func(op, name string) { calls = append(calls, fmt.Sprint(op, " ", name)) })
	testDir{m, "/"}.write(t, "f", vfs.Direct, nil)
	require.NoError(t, m.SyncDir("/"))
	require.Error(t, m.SyncDir("/missing"))
	require.Equal(t, []string{"sync /f", "synced /f", "syncdir /", "syncdir done /", "syncdir /missing"}, calls)
}

func TestMemConcurrentCrash(t *testing.T) {
	m := vfs.NewMem()
	p := testDir{m, "/"}
	done := make(chan error)
	for i := range 3 {
		go func() { done <- churn(p, fmt.Sprint(i)) }()
	}
	go func() {
		for seed := range uint64(20) {
			m.Crash(rand.New(rand.NewPCG(seed, 3)))
		}
		done <- nil
	}()
	for range 4 {
		require.NoError(t, <-done)
	}
}

// TestMemHoles checks that a hole frees space immediately and that a crash can undo it until it is
// synced. If hole punching is disabled, PunchHole must fail and change nothing.
func TestMemHoles(t *testing.T) {
	m := vfs.NewMem()
	m.SetCapacity(8 * vfs.HoleUnit)
	p := testDir{m, "/"}
	p.write(t, "f", vfs.Direct, pattern(8*vfs.HoleUnit))
	f, err := m.OpenReadWrite("f", vfs.Direct)
	require.NoError(t, err)

	m.SetHolePunching(false)
	require.ErrorIs(t, f.PunchHole(0, vfs.HoleUnit), errors.ErrUnsupported)
	require.Equal(t, pattern(8*vfs.HoleUnit), p.read(t, "f", vfs.Direct))
	m.SetHolePunching(true)

	require.NoError(t, f.PunchHole(0, 4*vfs.HoleUnit))
	free, err := m.Free("/")
	require.NoError(t, err)
	require.EqualValues(t, 4*vfs.HoleUnit, free)
	require.NoError(t, m.SyncDir("/"))
	require.Equal(t, pattern(8*vfs.HoleUnit), testDir{m.CrashLoseUnsynced(), "/"}.read(t, "f", vfs.Direct))
	require.NoError(t, f.Sync())
	want := pattern(8 * vfs.HoleUnit)
	clear(want[:4*vfs.HoleUnit])
	require.Equal(t, want, testDir{m.CrashLoseUnsynced(), "/"}.read(t, "f", vfs.Direct))
	require.NoError(t, f.Close())
}
