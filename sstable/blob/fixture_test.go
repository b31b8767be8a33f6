package blob

import (
	"archive/tar"
	"bufio"
	"bytes"
	"encoding/hex"
	"io"
	"os"
	"path"
	"strings"
	"testing"

	"github.com/klauspost/compress/zstd"
	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

// fixture holds the blob files, by name, and the live keys of a database that RocksDB 7.8.3 wrote.
type fixture struct {
	blobs map[string][]byte
	live  map[string]string
}

// readFixture unpacks the RocksDB fixture that has blob files.
func readFixture(t *testing.T) *fixture {
	f, err := os.Open(testenv.RocksDBArchives(t, "7.8/blob")[0])
	require.NoError(t, err)
	defer f.Close()
	z, err := zstd.NewReader(f)
	require.NoError(t, err)
	defer z.Close()

	fx := &fixture{blobs: map[string][]byte{}, live: map[string]string{}}
	for tr := tar.NewReader(z); ; {
		h, err := tr.Next()
		if err == io.EOF {
			return fx
		}
		require.NoError(t, err)
		data, err := io.ReadAll(tr)
		require.NoError(t, err)
		switch base := path.Base(h.Name); {
		case strings.HasSuffix(base, ".blob"):
			fx.blobs[base] = data
		case base == "expect.txt":
			fx.live = parseExpect(t, data)
		}
	}
}

// parseExpect parses lines of the form "hexkey hexvalue".
func parseExpect(t *testing.T, data []byte) map[string]string {
	live := map[string]string{}
	sc := bufio.NewScanner(bytes.NewReader(data))
	sc.Buffer(nil, 64<<20)
	for sc.Scan() {
		k, v, _ := strings.Cut(strings.ToUpper(sc.Text()), " ")
		key, err := hex.DecodeString(strings.TrimPrefix(k, "0X"))
		require.NoError(t, err)
		value, err := hex.DecodeString(strings.TrimPrefix(v, "0X"))
		require.NoError(t, err)
		live[string(key)] = string(value)
	}
	require.NoError(t, sc.Err())
	return live
}
