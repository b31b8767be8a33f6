package testenv

import (
	"encoding/hex"
	"encoding/json"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

// freezeDir returns the directory in testdata/releases that make freeze is writing, or "". That
// target runs the tests whose names start with TestFrozen.
func freezeDir() string { return os.Getenv("CAMBIUM_TEST_FREEZE") }

// eachRelease runs a subtest for every release that has the named fixture.
func eachRelease(t *testing.T, file string, test func(t *testing.T, path string)) {
	t.Helper()
	releases := findTestdata(t, "releases")[0]
	paths, err := filepath.Glob(filepath.Join(releases, "*", file))
	require.NoError(t, err)
	require.NotEmpty(t, paths, "no release has the fixture %s; run make freeze", file)
	for _, path := range paths {
		t.Run(filepath.Base(filepath.Dir(path)), func(t *testing.T) { test(t, path) })
	}
}

// FrozenDir calls read with a temporary copy of the named directory of every release, and with the
// contents that the release found in it. Under make freeze, it first calls write to fill an empty
// directory. The contents are stored as JSON, so the fields of T must keep their names.
func FrozenDir[T any](t *testing.T, name string, write func(t *testing.T, dir string) T, read func(t *testing.T, dir string, want T)) {
	t.Helper()
	if out := freezeDir(); out != "" {
		root := t.TempDir()
		dir := filepath.Join(root, name)
		require.NoError(t, os.Mkdir(dir, 0o700))
		writeJSON(t, filepath.Join(out, name+".json"), write(t, dir))
		require.NoError(t, pack(filepath.Join(out, name+archiveExt), root))
	}
	eachRelease(t, name+archiveExt, func(t *testing.T, path string) {
		read(t, Unpack(t, path), readJSON[T](t, filepath.Join(filepath.Dir(path), name+".json")))
	})
}

// Samples holds values and their encodings, by name. A sample must not change once a release has
// it. A new field or a new form of a message needs a new sample.
type Samples map[string]sample

type sample struct {
	value   any
	encoded []byte
	decode  func([]byte) (any, error)
}

// AddSample adds a value to s, with its current encoding and its decoder.
func AddSample[T any](s Samples, name string, value T, encoded []byte, decode func([]byte) (T, error)) {
	if _, ok := s[name]; ok {
		panic("duplicate sample " + name)
	}
	s[name] = sample{value, encoded, func(b []byte) (any, error) { return decode(b) }}
}

// FrozenSamples checks that the encodings of every release decode to the values in s. It also
// requires unchanged encodings, because older nodes read them during an upgrade. Under make freeze,
// it first writes the named fixture. A sample that no release has yet must survive a round trip.
func FrozenSamples(t *testing.T, name string, s Samples) {
	t.Helper()
	encodings := map[string]string{}
	for key, current := range s {
		got, err := current.decode(slices.Clone(current.encoded))
		require.NoError(t, err, "decode %q", key)
		require.Equal(t, current.value, got, "round trip of %q", key)
		encodings[key] = hex.EncodeToString(current.encoded)
	}
	if out := freezeDir(); out != "" {
		writeJSON(t, filepath.Join(out, name+".json"), encodings)
	}
	eachRelease(t, name+".json", func(t *testing.T, path string) {
		for key, text := range readJSON[map[string]string](t, path) {
			current, ok := s[key]
			require.True(t, ok, "the sample %q was removed", key)
			encoded, err := hex.DecodeString(text)
			require.NoError(t, err)
			got, err := current.decode(encoded)
			require.NoError(t, err, "decode %q", key)
			require.Equal(t, current.value, got, "the meaning of %q has changed", key)
			require.Equal(t, text, hex.EncodeToString(current.encoded), "the encoding of %q has changed", key)
		}
	})
}

func writeJSON(t *testing.T, path string, v any) {
	b, err := json.MarshalIndent(v, "", "\t")
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(path, append(b, '\n'), 0o644))
}

func readJSON[T any](t *testing.T, path string) (v T) {
	f, err := os.Open(path)
	require.NoError(t, err)
	defer f.Close()
	d := json.NewDecoder(f)
	d.DisallowUnknownFields()
	require.NoError(t, d.Decode(&v), path)
	return v
}
