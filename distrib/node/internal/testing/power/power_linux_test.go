package power

import (
	"flag"
	"os"
	"runtime/debug"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/base/vfs"
)

var (
	kvnode     = flag.String("kvnode", "", "path of kvnode; enables the tests, which mount file systems")
	seed       = flag.Uint64("seed", 1, "seed of the writes and the cuts")
	driveImage = flag.String("drive", "", "serve this image on the FUSE connection at descriptor 3, and run no tests")
)

func TestMain(m *testing.M) {
	flag.Parse()
	if *driveImage != "" {
		serveFUSE(3, openDrive(*driveImage, *seed))
		return
	}
	m.Run()
}

func eachFileSystem(t *testing.T, hosts int, test func(*testing.T, *rig)) {
	if *kvnode == "" {
		t.Skip("needs root: runs in make test-deploy")
	}
	for _, fileSystem := range []string{"ext4", "xfs"} {
		t.Run(fileSystem, func(t *testing.T) {
			t.Cleanup(func() {
				if !t.Failed() {
					require.NoError(t, os.RemoveAll(t.ArtifactDir()))
				}
			})
			test(t, newRig(t, fileSystem, hosts))
		})
	}
}

// TestUnsyncedWritesAreLost is the control: the drives lose data, and the check notices.
func TestUnsyncedWritesAreLost(t *testing.T) {
	// Unsynced writes go to a mapped file. A garbage collection would wait for their page faults,
	// which wait for the drive, which waits for an answer from this process.
	defer debug.SetGCPercent(debug.SetGCPercent(-1))
	eachFileSystem(t, 1, func(t *testing.T, r *rig) {
		r.system = &database{host: r.hosts[0], sync: engine.SyncNone}
		require.False(t, r.round(t, creation, 1000), "the creation must finish before the cut")
		var lost []string
		for attempt := 0; attempt < 10 && len(lost) == 0; attempt++ { // a cut may find the writers stalled
			r.round(t, flush, 1)
			r.eachWriter(func(w *writer) { w.inDoubt = nil }) // only acknowledged writes count
			t.Run("check", func(t *testing.T) {
				r.boot(t)
				lost = r.storedLosses(t)
			})
		}
		require.NotEmpty(t, lost)
		for _, loss := range lost {
			require.Contains(t, loss, "[found ", "a read error is not a lost write")
		}
		t.Logf("lost %d unsynced writes", len(lost))
	})
}

func TestEngine(t *testing.T) { testEngine(t, nil) }

func TestEngineWithBufferedIO(t *testing.T) { testEngine(t, bufferedFS{vfs.OS(nil)}) }

func testEngine(t *testing.T, fs vfs.FS) {
	eachFileSystem(t, 1, func(t *testing.T, r *rig) {
		r.system = &database{host: r.hosts[0], fs: fs}
		r.run(t, 4)
		r.restart(t)
		requireNone(t, r.losses(r.system.read))
	})
}

func TestCluster(t *testing.T) {
	eachFileSystem(t, 3, func(t *testing.T, r *rig) {
		c := newCluster(t, r)
		r.system = c
		r.run(t, 2)
		r.restart(t)
		require.NoError(t, c.workload.WaitForProgress(t.Context(), 1, 1))
		report, err := c.workload.Verify(t.Context(), c.External)
		require.NoError(t, err)
		require.Empty(t, report.Violations)
		require.Empty(t, report.Divergent)
		requireNone(t, r.losses(c.read))
	})
}
