package loadgen

import (
	"context"
	"maps"
	"testing"

	"github.com/stretchr/testify/require"
)

func (m *memTarget) Scan(_ context.Context, visit func(key, value []byte)) error {
	for key, value := range m.values {
		visit([]byte(key), value)
	}
	return nil
}

// A scan finds every kind of damage, also in the keys that an earlier generator has written.
func TestScan(t *testing.T) {
	m := &memTarget{}
	require.Equal(t, Result{OK: 10}, runSteps(t, m, Step{Op: OpFill}, Step{Op: OpScan}))
	first := maps.Clone(m.values)

	job := testJob()
	job.Filled = true
	l := newGenerator(job, m)
	_, err := l.run(t.Context(), Step{Op: OpFill, Keys: 7, Stride: 3})
	require.NoError(t, err)

	m.values = first // loses the puts of keys 0, 3 and 6
	delete(m.values, "k:0000000001")
	m.values["k:0000000002"][job.ValueSize-1]++
	m.values["stranger"] = nil
	r, err := l.run(t.Context(), Step{Op: OpScan})
	require.NoError(t, err)
	require.Equal(t, Result{OK: 5, Stale: 3, Missing: 2, Wrong: 2, Example: "key 0 has version 1, want 4294967297"}, r)
}
