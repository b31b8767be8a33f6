package engine_test

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
	"github.com/cambiumdb/cambium/internal/tool/dataset"
)

// TestKillDuringLoad kills a process that loads a data set at the default settings and
// SyncPerSecond. Each process continues where the last one stopped, and starts over at the end.
func TestKillDuringLoad(t *testing.T) {
	pairs := readDataset(t)
	if dir := os.Getenv(killDir); dir != "" {
		first, err := strconv.Atoi(os.Getenv(killCase))
		require.NoError(t, err)
		loadUntilKilled(dir, pairs, first)
	}
	t.Parallel()
	dir, rng, acked := t.TempDir(), rand.New(rand.NewPCG(59, 59)), 0
	kills := testenv.Size(3, 10, 100)
	for kill := range kills {
		first := acked
		acked = killLoadAfter(t, dir, first, 1+rng.IntN(3000))
		db := open(t, dir, nil)
		if kill == kills-1 {
			first = 0
		}
		for i := first; i < acked; i++ {
			value, err := db.Get(loadKey(pairs, i))
			require.NoError(t, err, "kill %d, write %d", kill, i)
			require.Equal(t, string(pairs[i%len(pairs)].Value), string(value), "kill %d, write %d", kill, i)
		}
		require.NoError(t, db.Close())
	}
	t.Logf("%d kills lost none of %d acknowledged writes", kills, acked)
}

func readDataset(t *testing.T) (pairs []dataset.Pair) {
	src := dataset.Generate(500, 1)
	if *datasetFlag != "" {
		var err error
		src, err = dataset.Open(*datasetFlag)
		require.NoError(t, err)
	}
	defer src.Close()
	for {
		p, err := src.Next()
		if errors.Is(err, io.EOF) {
			return pairs
		}
		require.NoError(t, err)
		pairs = append(pairs, dataset.Pair{Key: append([]byte{}, p.Key...), Value: append([]byte{}, p.Value...)})
	}
}

// loadKey returns the key of write i. No two writes have the same key, so each can be checked.
func loadKey(pairs []dataset.Pair, i int) []byte {
	return fmt.Appendf(nil, "%s/%d", pairs[i%len(pairs)].Key, i)
}

// loadUntilKilled prints a line after each acknowledged write.
func loadUntilKilled(dir string, pairs []dataset.Pair, first int) {
	db, err := engine.Open(dir, &engine.Options{Sync: engine.SyncPerSecond})
	exitOnError(err)
	for i := first; ; i++ {
		exitOnError(db.Put(loadKey(pairs, i), pairs[i%len(pairs)].Value, nil))
		fmt.Println()
	}
}

// killLoadAfter starts a child at the write first, and kills it once it has reported n writes. It
// returns the number of the first write that was not reported.
func killLoadAfter(t *testing.T, dir string, first, n int) (next int) {
	cmd := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$", "-dataset="+*datasetFlag)
	cmd.Env = append(os.Environ(), killDir+"="+dir, fmt.Sprintf("%s=%d", killCase, first))
	cmd.Stderr = os.Stderr
	out, err := cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	next = first
	for lines := bufio.NewScanner(out); lines.Scan(); {
		next++
		if next == first+n {
			require.NoError(t, cmd.Process.Kill())
		}
	}
	require.ErrorContains(t, cmd.Wait(), "killed")
	return next
}
