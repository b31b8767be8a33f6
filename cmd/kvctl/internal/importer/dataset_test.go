package importer

import (
	"bytes"
	"encoding/binary"
	"flag"
	"fmt"
	"io"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/testing/testenv"
	"github.com/cambiumdb/cambium/internal/tool/dataset"
)

var datasetFlag = flag.String("dataset", "", "absolute path of the data set `file` for TestDataSet (default: generated pairs)")

// TestDataSet loads a data set into each engine, imports it and compares the result with the data
// set.
func TestDataSet(t *testing.T) {
	testenv.Slow(t)
	pairs := readDataSet()
	want := map[string]string{}
	for _, p := range pairs {
		want[string(p.Key)] = string(p.Value)
	}
	loaders := map[string]func(*testing.T, string, []dataset.Pair){"leveldb": loadLevelDB, "backup-engine": loadBackupEngine}
	for name, open := range stores {
		loaders[name] = func(_ *testing.T, dir string, pairs []dataset.Pair) {
			s := open(dir)
			for _, p := range pairs {
				check(s.put(p.Key, p.Value))
			}
			check(s.close())
		}
	}
	for name, load := range loaders {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			load(t, dir, pairs)
			result := requireImport(t, dir, want)
			t.Logf("%d pairs, %d bytes, warnings: %q", result.Pairs, result.Bytes, result.Warnings)
		})
	}
}

func readDataSet() (pairs []dataset.Pair) {
	src := dataset.Generate(int64(testenv.Size(3000, 3000, 60000)), 1)
	if *datasetFlag != "" {
		src = must(dataset.Open(*datasetFlag))
	}
	defer src.Close()
	for {
		p, err := src.Next()
		if err == io.EOF {
			return pairs
		}
		pairs = append(pairs, must(p, err))
	}
}

func run(t *testing.T, stdin []byte, program string, args ...string) {
	cmd := exec.Command(program, args...)
	cmd.Stdin = bytes.NewReader(stdin)
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, "%s", out)
}

// loadLevelDB writes the pairs with C++ LevelDB.
func loadLevelDB(t *testing.T, dir string, pairs []dataset.Pair) {
	program := filepath.Join(t.TempDir(), "load")
	if out, err := exec.Command(testenv.Tool(t, "cc"), "-o", program, "testdata/load_leveldb.c", "-lleveldb").CombinedOutput(); err != nil {
		testenv.Missing(t, fmt.Sprintf("libleveldb-dev (%s)", out))
	}
	var input []byte
	for _, p := range pairs {
		for _, field := range [][]byte{p.Key, p.Value} {
			input = append(binary.NativeEndian.AppendUint32(input, uint32(len(field))), field...)
		}
	}
	run(t, input, program, dir)
}

// loadBackupEngine writes the pairs with RocksDB, and backs that database up to dir.
func loadBackupEngine(t *testing.T, dir string, pairs []dataset.Pair) {
	testenv.UseCurrentRocksDB(t)
	var input []byte
	for _, p := range pairs {
		input = fmt.Appendf(input, "0x%X ==> 0x%X\n", p.Key, p.Value)
	}
	db := "--db=" + t.TempDir()
	run(t, input, "ldb", db, "--create_if_missing", "--hex", "load")
	run(t, nil, "ldb", db, "backup", "--backup_dir="+dir)
}
