package loadgen

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// memTarget is a target whose operations take time, and which does not always do what it should.
type memTarget struct {
	latency     time.Duration
	putErr      func(n int) error              // of the n-th put or swap; nil: all succeed
	applyFailed bool                           // a swap that failed was carried out
	tamper      func(values [][]byte) [][]byte // nil: what is there
	mu          sync.Mutex                     // guards what follows
	values      map[string][]byte
	put, got    int
}

func (m *memTarget) Put(_ context.Context, _ int64, key, value []byte) (int, error) {
	time.Sleep(m.latency)
	m.mu.Lock()
	defer m.mu.Unlock()
	m.put++
	if m.putErr != nil {
		if err := m.putErr(m.put); err != nil {
			return 0, err
		}
	}
	m.values[string(key)] = bytes.Clone(value)
	return 1, nil
}

func (m *memTarget) Get(_ context.Context, key []byte, visit func([]byte)) error {
	time.Sleep(m.latency)
	m.mu.Lock()
	defer m.mu.Unlock()
	m.got++
	values := [][]byte{m.values[string(key)]}
	if m.tamper != nil {
		values = m.tamper(values)
	}
	for _, v := range values {
		visit(v)
	}
	return nil
}

// Update implements Swapper, without knowing what was met before. Another comes first each second time.
func (m *memTarget) Update(_ context.Context, _ int, key []byte, change func([]byte) []byte) (tries int, err error) {
	time.Sleep(m.latency)
	m.mu.Lock()
	defer m.mu.Unlock()
	m.put++
	if m.putErr != nil {
		err = m.putErr(m.put)
	}
	if m.applyFailed || err == nil {
		m.values[string(key)] = bytes.Clone(change(m.values[string(key)]))
	}
	return 1 + m.put%2, err
}

func (m *memTarget) Close() error { return nil }

func testJob() Job {
	return Job{Protocol: Protocol, Engine: "memory", Clients: 4, Keys: 10, Prefix: "k:", ValueSize: 32, Compressible: 1, Seed: 1}
}

// runSteps runs steps against a target and returns the last.
func runSteps(t *testing.T, m *memTarget, steps ...Step) (last Result) {
	m.values = map[string][]byte{}
	l := newGenerator(testJob(), m)
	for i, s := range steps {
		s.Number = uint64(i)
		load, err := l.run(t.Context(), s)
		require.NoError(t, err)
		last = load
	}
	return last
}

var (
	fill   = Step{Op: OpFill}
	verify = Step{Op: OpVerify}
	mixed  = Step{Op: OpLoad, Mix: Mix{Name: "mix", Puts: 50}, Duration: 10 * time.Second}
)

// In a closed loop each client waits for its answer; in an open one its operations begin when they are meant to.
func TestClosedAndOpenLoop(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		closed := runSteps(t, &memTarget{latency: 10 * time.Millisecond}, fill, mixed)
		require.EqualValues(t, 4000, closed.OK)
		require.InDelta(t, 400, closed.Throughput, 1)
		require.InDelta(t, 10*time.Millisecond, closed.Puts.P99, 1e5)

		open := mixed
		open.Rate = 100
		slow := runSteps(t, &memTarget{latency: 10 * time.Millisecond}, fill, open)
		require.EqualValues(t, 1000, slow.OK)
		require.InDelta(t, 100, slow.Throughput, 1)
		require.InDelta(t, 40*time.Millisecond, slow.MaxGap, 1e6)
	})
}

// TestParts: what is measured in parts has the figures of all of them.
func TestContinuedSteps(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, mix := range []Mix{mixed.Mix, {Name: "cas", CAS: true}} {
			part := Step{Op: OpLoad, Mix: mix, Duration: time.Second, Continue: true}
			last := part
			last.Continue = false
			m := &memTarget{latency: 10 * time.Millisecond, putErr: func(n int) error {
				if n > 10 && n%2 == 0 { // the first ones fill
					return &OpError{Reason: "refused", Err: errors.New("no")}
				}
				return nil
			}}
			load := runSteps(t, m, fill, part, part, last)
			require.EqualValues(t, 1200, load.OK+load.Failed)
			require.Equal(t, load.Failed, load.Errors["refused"])
			require.InDelta(t, 3*time.Second, load.Elapsed, 1e6)
			require.InDelta(t, float64(load.OK)/3, load.Throughput, 1)
			require.Zero(t, load.Wrong)
			m.put = 0
			next := runSteps(t, m, fill, part, last, last)
			require.EqualValues(t, 400, next.OK+next.Failed, "the next one begins anew")
		}
	})
}

// A target that cannot keep up is late, and what is not begun in twice the time is counted.
func TestOpenLoopFallsBehind(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := Step{Op: OpLoad, Mix: Mix{Name: "put", Puts: 100}, Rate: 100, Duration: 10 * time.Second}
		load := runSteps(t, &memTarget{latency: 100 * time.Millisecond}, fill, s)
		require.InDelta(t, 800, load.OK, 8)
		require.EqualValues(t, 1000, load.OK+load.NotStarted)
		require.Greater(t, load.Puts.Max, 10*time.Second)
		require.InDelta(t, 130*time.Millisecond, load.MaxGap, 1e6) // until the first success of the last client
	})
}

func TestGetValidation(t *testing.T) {
	for name, c := range map[string]struct {
		answers func([][]byte) [][]byte
		want    func(Result) int64
	}{
		"missing":  {func([][]byte) [][]byte { return nil }, func(l Result) int64 { return l.Missing }},
		"siblings": {func(v [][]byte) [][]byte { return append(v, v...) }, func(l Result) int64 { return l.Siblings }},
		"wrong":    {func([][]byte) [][]byte { return [][]byte{make([]byte, 32)} }, func(l Result) int64 { return l.Wrong }},
		"short":    {func(v [][]byte) [][]byte { return [][]byte{v[0][:31]} }, func(l Result) int64 { return l.Wrong }},
		"damaged": {func(v [][]byte) [][]byte {
			d := bytes.Clone(v[0])
			d[20] ^= 1
			return [][]byte{d}
		}, func(l Result) int64 { return l.Wrong }},
	} {
		t.Run(name, func(t *testing.T) {
			m := &memTarget{tamper: c.answers, values: map[string][]byte{}}
			job := testJob()
			job.Clients = 1
			l := newGenerator(job, m)
			_, err := l.run(t.Context(), fill)
			require.NoError(t, err)
			load, err := l.run(t.Context(), verify)
			require.NoError(t, err)
			require.EqualValues(t, 10, c.want(load))
			require.EqualValues(t, 10, load.OK)
		})
	}
}

// A later version may come, an earlier one must not.
func TestStale(t *testing.T) {
	for acknowledged, want := range map[uint64]int64{1: 0, 2: 10} {
		m := &memTarget{values: map[string][]byte{}}
		l := newGenerator(testJob(), m)
		_, err := l.run(t.Context(), fill)
		require.NoError(t, err)
		for i := range l.acked {
			l.acked[i].Store(acknowledged)
		}
		load, err := l.run(t.Context(), verify)
		require.NoError(t, err)
		require.Equal(t, want, load.Stale)
	}
}

// What was not acknowledged may be missing, and may be there.
func TestOutcomes(t *testing.T) {
	m := &memTarget{putErr: func(n int) error {
		switch {
		case n <= 10 || n%4 == 0:
			return nil
		case n%4 == 1:
			return &OpError{Reason: "refused", Err: errors.New("no")}
		case n%4 == 2:
			return &OpError{Unknown: true, Reason: "lost", Err: errors.New("maybe")}
		}
		return context.DeadlineExceeded
	}}
	synctest.Test(t, func(t *testing.T) {
		m.latency = time.Millisecond
		load := runSteps(t, m, fill, Step{Op: OpLoad, Mix: Mix{Name: "put", Puts: 100}, Duration: time.Second}, verify)
		require.EqualValues(t, 10, load.OK)
		require.Zero(t, load.Missing+load.Stale+load.Wrong)
		load = runSteps(t, m, Step{Op: OpLoad, Mix: Mix{Name: "put", Puts: 100}, Duration: time.Second})
		require.InDelta(t, 1000, load.OK, 1)
		require.InDelta(t, 1000, load.Failed, 1)
		require.InDelta(t, 2000, load.Unknown, 1)
		require.Len(t, load.Errors, 3)
		require.Equal(t, load.Failed, load.Errors["refused"])
		require.Equal(t, load.Unknown, load.Errors["lost"]+load.Errors["timeout"])
	})
	_, err := newGenerator(testJob(), &memTarget{putErr: func(int) error { return io.ErrUnexpectedEOF }}).run(t.Context(), fill)
	require.ErrorContains(t, err, "a put failed 5 times: unexpected EOF")
}

// TestSwaps: what the key counts is compared with what was acknowledged.
func TestCounterCheck(t *testing.T) {
	swaps := Step{Op: OpLoad, Mix: Mix{Name: "cas", CAS: true}, Duration: time.Second}
	fails := func(n int) error {
		if n%4 == 0 {
			return &OpError{Reason: "refused", Err: errors.New("no")}
		}
		return nil
	}
	lost := func(n int) error {
		if n%4 == 0 {
			return &OpError{Unknown: true, Reason: "lost", Err: errors.New("maybe")}
		}
		return nil
	}
	for _, c := range []struct {
		m     *memTarget
		wrong int64
	}{{&memTarget{}, 0}, {&memTarget{putErr: fails}, 0}, {&memTarget{putErr: fails, applyFailed: true}, 1}, {&memTarget{putErr: lost}, 0}, {&memTarget{putErr: lost, applyFailed: true}, 0}} {
		synctest.Test(t, func(t *testing.T) {
			c.m.latency = time.Millisecond
			load := runSteps(t, c.m, fill, swaps, swaps)
			require.Equal(t, c.wrong, load.Wrong)
			require.EqualValues(t, 4000, load.OK+load.Failed+load.Unknown)
			require.EqualValues(t, 2000, load.Retries)
		})
	}
}

func TestServe(t *testing.T) {
	targets := Targets{"memory": func(context.Context, Job) (Target, error) { return &memTarget{values: map[string][]byte{}}, nil }}
	serve := func(orders ...any) (answers []response, err error) {
		var in, out bytes.Buffer
		for _, o := range orders {
			require.NoError(t, json.NewEncoder(&in).Encode(o))
		}
		err = Serve(t.Context(), targets, &in, &out)
		for lines := json.NewDecoder(&out); ; {
			var a response
			if lines.Decode(&a) == io.EOF {
				return answers, err
			}
			answers = append(answers, a)
		}
	}
	answers, err := serve(testJob(), fill, verify)
	require.NoError(t, err)
	require.Len(t, answers, 3)
	require.EqualValues(t, 10, answers[2].Result.Gets.Count)

	for want, change := range map[string]func(*Job){
		"protocol 0": func(j *Job) { j.Protocol = 0 }, `engine "x" is not`: func(j *Job) { j.Engine = "x" },
	} {
		job := testJob()
		change(&job)
		answers, err := serve(job)
		require.ErrorContains(t, err, want)
		require.Len(t, answers, 1)
		require.Contains(t, answers[0].Error, want)
	}
	answers, err = serve(testJob(), Step{Op: "dance"})
	require.ErrorContains(t, err, `"dance" is not known`)
	require.Equal(t, err.Error(), answers[1].Error)
}
