package engine_test

import (
	"bufio"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

// killDir and killCase are the environment variables that runAndKill sets for its child process.
const (
	killDir  = "CAMBIUM_TEST_KILL_DIR"
	killCase = "CAMBIUM_TEST_KILL_CASE"
)

// killCases is the number of combinations of compaction policy and sync policy.
const killCases = 6

// killSync returns the write options for case n.
func killSync(n int) *engine.WriteOptions {
	return &engine.WriteOptions{Sync: []engine.Sync{engine.SyncPerWrite, engine.SyncPerSecond, engine.SyncNone}[n/2%3]}
}

// Every killSyncInterval-th write of a writer is synced in all cases, so that the policies mix.
const killSyncInterval = 10

// killOptions returns options with a small memtable, under which about half of the trail values go
// to blob files.
func killOptions(n int) *engine.Options {
	policy := []engine.Compaction{engine.Leveled, engine.Tiered}[n%2]
	return engine.FlushOften(engine.Options{MemtableSize: 64 << 10, MinBlobSize: 700, Compaction: policy})
}

const killWriters = 4

// TestKillAtRandomMoments repeatedly kills a process running a mixed workload and reopens its
// database, cycling through the compaction and sync policies. Each writer's recovered writes must
// form a prefix with no gaps. The prefix must include the last acknowledged write, and must not
// include a write that was never started.
func TestKillAtRandomMoments(t *testing.T) {
	if dir := os.Getenv(killDir); dir != "" {
		n, err := strconv.Atoi(os.Getenv(killCase))
		require.NoError(t, err)
		killChild(dir, n)
		return
	}
	kills := testenv.Size(15, 60, 200, 2000)
	dir := filepath.Join(t.TempDir(), "db") // the tables to ingest are created next to it
	rng := rand.New(rand.NewPCG(11, 11))
	var acked, started [killWriters]uint64
	total, blobs := uint64(0), 0
	// A slow machine gets further and longer rounds, until the writers have reached large values.
	for kill := 0; kill < kills || (blobs == 0 && kill < kills+10); kill++ {
		a, b := runAndKill(t, dir, kill%killCases, time.Duration(5+rng.IntN(60))*time.Millisecond<<max(0, kill-kills))
		for w := range killWriters {
			acked[w], started[w] = max(acked[w], a[w]), max(started[w], b[w])
		}
		db := open(t, dir, killOptions(kill%killCases))
		for w := range killWriters {
			n, err := readCounter(db, w)
			require.NoError(t, err)
			require.GreaterOrEqual(t, n, acked[w], "kill %d: writer %d lost acknowledged writes", kill, w)
			require.LessOrEqual(t, n, started[w], "kill %d: writer %d recovered a write that it never started", kill, w)
			require.NoError(t, checkTrail(db, w, n), "kill %d", kill)
			total += n - acked[w]
			acked[w], started[w] = n, n
		}
		require.NoError(t, db.Close())
		names, err := filepath.Glob(filepath.Join(dir, "*.blob"))
		require.NoError(t, err)
		blobs = max(blobs, len(names))
	}
	require.NotZero(t, blobs, "no value went to a blob file")
	sum := uint64(0)
	for _, n := range acked {
		sum += n
	}
	require.NoError(t, engine.Check(dir))
	t.Logf("%d kills, %d writes by %d writers; all acknowledged writes survived, and so did %d others", kills, sum, killWriters, total)
}

// runAndKill starts the test as a child process on dir and kills it after d. For each writer it
// returns the last acknowledged write and the last started write.
func runAndKill(t *testing.T, dir string, n int, d time.Duration) (acked, started [killWriters]uint64) {
	t.Helper()
	cmd := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$")
	cmd.Env = append(os.Environ(), killDir+"="+dir, fmt.Sprintf("%s=%d", killCase, n))
	cmd.Stderr = os.Stderr
	out, err := cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	sc := bufio.NewScanner(out)
	var timer *time.Timer
	for sc.Scan() {
		f := strings.Fields(sc.Text())
		if len(f) == 1 && f[0] == "ready" {
			timer = time.AfterFunc(d, func() { cmd.Process.Kill() })
			continue
		}
		if len(f) != 3 {
			continue // a line truncated by the kill
		}
		w, err1 := strconv.Atoi(f[1])
		n, err2 := strconv.ParseUint(f[2], 10, 64)
		if err1 != nil || err2 != nil || w >= killWriters {
			continue
		}
		switch f[0] {
		case "begin":
			started[w] = max(started[w], n)
		case "ack":
			acked[w] = max(acked[w], n)
		}
	}
	if timer == nil {
		cmd.Process.Kill()
	}
	err = cmd.Wait()
	require.NotNil(t, timer, "the child ended before it was ready: %v", err)
	timer.Stop()
	require.ErrorContains(t, err, "killed")
	return acked, started
}

// killChild writes until it is killed. Write n of a writer sets its counter to n, adds n to a trail
// of recent numbers and deletes old ones. Most writes are batches; some use range deletes,
// compare-and-swap or ingest.
func killChild(dir string, which int) {
	db, err := engine.Open(dir, killOptions(which))
	exitOnError(err)
	writeUntilKilled(which, func(w int) (uint64, error) { return readCounter(db, w) },
		func(w int, n uint64, sync *engine.WriteOptions) error { return killWrite(db, dir, w, n, sync) })
}

// exitOnError ends a child process, which makes its parent fail.
func exitOnError(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, "child:", err)
		os.Exit(3)
	}
}

// writeUntilKilled runs the writers of a child process, and reports their progress to runAndKill.
// last returns the number of a writer's last write.
func writeUntilKilled(which int, last func(w int) (uint64, error), write func(w int, n uint64, sync *engine.WriteOptions) error) {
	var mu sync.Mutex
	report := func(desc string, w int, n uint64) {
		mu.Lock()
		defer mu.Unlock()
		fmt.Fprintf(os.Stdout, "%s %d %d\n", desc, w, n)
	}
	fmt.Fprintln(os.Stdout, "ready")
	var wg sync.WaitGroup
	for w := range killWriters {
		n, err := last(w)
		exitOnError(err)
		wg.Go(func() {
			for {
				n++
				report("begin", w, n)
				sync := killSync(which)
				if n%killSyncInterval == 0 {
					sync.Sync = engine.SyncPerWrite
				}
				exitOnError(write(w, n, sync))
				report("ack", w, n)
			}
		})
	}
	wg.Wait()
}

const killTrail = 50

// Every killIngestInterval-th write of a writer is an ingest, which is always durable.
const killIngestInterval = 17

func killWrite(db *engine.DB, dir string, w int, n uint64, sync *engine.WriteOptions) error {
	value := binary.BigEndian.AppendUint64(nil, n)
	if n%killIngestInterval == 0 {
		return killIngest(db, fmt.Sprintf("%s-table-%d", dir, w), w, n, value)
	}
	if n%7 == 0 {
		// A compare-and-swap writes only one key, so write the trail first.
		if err := db.Put(trailKey(w, n), value, sync); err != nil {
			return err
		}
		var old []byte
		if n > 1 {
			old = binary.BigEndian.AppendUint64(nil, n-1)
		}
		ok, err := db.CompareAndSwap(counterKey(w), old, value, sync)
		if err == nil && !ok {
			err = fmt.Errorf("compare-and-swap of writer %d to %d failed although the key has no other writer", w, n)
		}
		return err
	}
	b := db.NewBatch()
	b.Put(counterKey(w), value)
	b.Put(trailKey(w, n), append(value, make([]byte, n*37%1500)...))
	if n > killTrail {
		if n%5 == 0 {
			b.DeleteRange(trailKey(w, 0), trailKey(w, n-killTrail))
		} else {
			b.Delete(trailKey(w, n-killTrail-1))
		}
	}
	return db.Apply(b, sync)
}

func killIngest(db *engine.DB, path string, w int, n uint64, value []byte) error {
	table, err := engine.NewTableWriter(path, nil)
	if err != nil {
		return err
	}
	table.Put(counterKey(w), value)
	if n > killTrail {
		table.Delete(trailKey(w, n-killTrail-1))
	}
	table.Put(trailKey(w, n), value)
	if err := table.Close(); err != nil { // also returns any error of the calls above
		return err
	}
	return db.Ingest(path)
}

func counterKey(w int) []byte         { return fmt.Appendf(nil, "counter-%d", w) }
func trailKey(w int, n uint64) []byte { return fmt.Appendf(nil, "trail-%d-%012d", w, n) }

func readCounter(db *engine.DB, w int) (uint64, error) {
	v, err := db.Get(counterKey(w))
	if err != nil {
		if strings.Contains(err.Error(), engine.ErrNotFound.Error()) {
			return 0, nil
		}
		return 0, err
	}
	return binary.BigEndian.Uint64(v), nil
}

// checkTrail verifies the last killTrail trail entries up to n.
func checkTrail(db *engine.DB, w int, n uint64) error {
	from := uint64(1)
	if n > killTrail {
		from = n - killTrail + 1
	}
	for i := from; i <= n; i++ {
		v, err := db.Get(trailKey(w, i))
		if err != nil {
			return fmt.Errorf("writer %d: trail %d of %d: %w", w, i, n, err)
		}
		if got := binary.BigEndian.Uint64(v); got != i {
			return fmt.Errorf("writer %d: trail %d holds %d", w, i, got)
		}
	}
	return nil
}
