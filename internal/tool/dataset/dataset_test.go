package dataset

import (
	"bytes"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/klauspost/compress/zstd"
	"github.com/stretchr/testify/require"
)

func writeFile(t *testing.T, name, content string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), name)
	require.NoError(t, os.WriteFile(path, []byte(content), 0o666))
	return path
}

func readAll(s Source) (pairs []Pair, err error) {
	for {
		p, err := s.Next()
		if errors.Is(err, io.EOF) {
			return pairs, nil
		}
		if err != nil {
			return pairs, err
		}
		pairs = append(pairs, p)
	}
}

const sample = `{"key": "a", "value": "one"}

{"key64": "AP8=", "value64": ""}
{"key": "ü�", "value": "\ud83d\ude00 \ufffd", "more": [1]}`

func TestOpen(t *testing.T) {
	var packed bytes.Buffer
	z, err := zstd.NewWriter(&packed)
	require.NoError(t, err)
	_, err = io.WriteString(z, sample)
	require.NoError(t, err)
	require.NoError(t, z.Close())
	for i, open := range []func() (Source, error){
		func() (Source, error) { return Open(writeFile(t, "s.jsonl", sample)) },
		func() (Source, error) { return Open(writeFile(t, "s.jsonl.zst", packed.String())) },
		func() (Source, error) { return Read("stdin", strings.NewReader(sample)) },
		func() (Source, error) { return Read("stdin", strings.NewReader(packed.String())) },
	} {
		s, err := open()
		require.NoError(t, err)
		pairs, err := readAll(s)
		require.NoError(t, err)
		require.Equal(t, []Pair{
			{Key: []byte("a"), Value: []byte("one"), Line: 1},
			{Key: []byte{0, 255}, Value: []byte{}, Line: 3},
			{Key: []byte("ü�"), Value: []byte("😀 �"), Line: 4},
		}, pairs)
		done, total := s.Position()
		if i < 2 {
			require.Equal(t, total, done)
		} else {
			require.Zero(t, total, "the size of a stream is unknown")
		}
		require.NoError(t, s.Close())
	}
}

func TestOpenErrorsNameFileAndLine(t *testing.T) {
	for _, c := range []struct{ line, want string }{
		{`{"key": "a"}`, `has neither "value" nor "value64"`},
		{`{"value": "a"}`, `has neither "key" nor "key64"`},
		{`{"key": "a", "key64": "YQ==", "value": ""}`, `has both "key" and "key64"`},
		{`{"key": "a", "type": "hash", "value": "x"}`, `has a value, but a hash needs "members"`},
		{`{"key": "", "value": "", "expires": "soon"}`, "parsing time"},
		{`{"key64": "?", "value": ""}`, "illegal base64"},
		{`{"key": 1, "value": ""}`, `"key" is a JSON number, want a string`},
		{`{"key": "a", "value": "b"} x`, "invalid character 'x'"},
		{`["a", "b"]`, "per line: got a JSON array"},
		{`{"key": "a", "value": "b`, "unexpected end of JSON"},
		{"{\"key\": \"a\xff\", \"value\": \"b\"}", "not UTF-8"},
		{`{"key": "a", "value": "\ud83d"}`, "half of a surrogate pair"},
		{`null`, "has neither"},
	} {
		s, err := Open(writeFile(t, "bad.jsonl", sample+"\n"+c.line+"\n"))
		require.NoError(t, err)
		pairs, err := readAll(s)
		require.Len(t, pairs, 3)
		require.ErrorContains(t, err, "bad.jsonl: line 5: ", c.line)
		require.ErrorContains(t, err, c.want, c.line)
		require.NoError(t, s.Close())
	}
}

func TestOpenRejectsBadFiles(t *testing.T) {
	_, err := Open(filepath.Join(t.TempDir(), "absent.jsonl"))
	require.ErrorIs(t, err, os.ErrNotExist)
	_, err = Open(t.TempDir())
	require.ErrorContains(t, err, "is a directory")

	var packed bytes.Buffer
	z, err := zstd.NewWriter(&packed)
	require.NoError(t, err)
	// The lines compress poorly, so the middle of the file falls inside the compressed blocks.
	for g := Generate(2000, 1); ; {
		p, err := g.Next()
		if err != nil {
			break
		}
		_, err = io.WriteString(z, `{"key":"`+string(p.Key)+`","value":"`+strings.ReplaceAll(string(p.Value), "\n", " ")+"\"}\n")
		require.NoError(t, err)
	}
	require.NoError(t, z.Close())
	for name, content := range map[string]string{
		"cut.zst":   packed.String()[:packed.Len()/2],
		"noise.zst": "this is not compressed",
		"flip.zst":  packed.String()[:packed.Len()/2] + "\xff\xff\xff\xff" + packed.String()[packed.Len()/2+4:],
	} {
		s, err := Open(writeFile(t, name, content))
		require.NoError(t, err)
		pairs, err := readAll(s)
		require.ErrorContains(t, err, name+": ", "%d pairs", len(pairs))
		s.Close()
	}
}

func TestTruncatedZstd(t *testing.T) {
	var packed bytes.Buffer
	complete := map[int]int{} // the number of pairs at the end of each frame
	for i, crc := range []bool{true, false} {
		z, err := zstd.NewWriter(&packed, zstd.WithEncoderCRC(crc))
		require.NoError(t, err)
		for _, block := range []string{sample, strings.Repeat("\n", 100)} {
			_, err = io.WriteString(z, block)
			require.NoError(t, errors.Join(err, z.Flush()))
		}
		require.NoError(t, z.Close())
		complete[packed.Len()] = 3 * (i + 1)
		packed.WriteString("\x50\x2a\x4d\x18\x02\x00\x00\x00ab") // a skippable frame
		complete[packed.Len()] = 3 * (i + 1)
	}
	for n := len(zstdMagic); n <= packed.Len(); n++ {
		s, err := Read("stdin", bytes.NewReader(packed.Bytes()[:n]))
		require.NoError(t, err)
		pairs, err := readAll(s)
		if want, ok := complete[n]; ok {
			require.NoError(t, err, "%d bytes", n)
			require.Len(t, pairs, want)
		} else {
			require.ErrorIs(t, err, io.ErrUnexpectedEOF, "%d bytes", n)
		}
		require.NoError(t, s.Close())
	}
}

func TestGenerate(t *testing.T) {
	a, err := readAll(Generate(3000, 5))
	require.NoError(t, err)
	b, err := readAll(Generate(3000, 5))
	require.NoError(t, err)
	require.Equal(t, a, b)
	keys := map[string]bool{}
	var size int
	for _, p := range a {
		keys[string(p.Key)] = true
		size += len(p.Value)
		require.True(t, len(p.Value) >= 200 && len(p.Value) <= 2000, "%d bytes", len(p.Value))
	}
	require.Len(t, keys, 3000)
	c, err := readAll(Generate(3000, 6))
	require.NoError(t, err)
	require.NotEqual(t, a[0], c[0])
	require.Contains(t, string(a[0].Value), "Package: ")
	none, err := readAll(Generate(0, 5))
	require.NoError(t, err)
	require.Empty(t, none)
}
