package loadgen

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"maps"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// memTarget is an in-memory Target with a fixed latency and injectable faults.
type memTarget struct {
	latency     time.Duration
	putErr      func(n int) error              // if set, returns the error for the nth write
	getErr      func(n int) error              // the same for reads
	applyFailed bool                           // apply an update even though it returns an error
	tamper      func(values [][]byte) [][]byte // if set, alters the values that Get returns
	mu          sync.Mutex                     // guards the fields below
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
	if m.getErr != nil {
		if err := m.getErr(m.got); err != nil {
			return err
		}
	}
	values := [][]byte{m.values[string(key)]}
	if m.tamper != nil {
		values = m.tamper(values)
	}
	for _, v := range values {
		visit(v)
	}
	return nil
}

// Update implements Updater. Every second call reports one retry.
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

// runSteps runs steps against a target and returns the result of the last one.
func runSteps(t *testing.T, m *memTarget, steps ...Step) (last Result) {
	m.values = map[string][]byte{}
	l := newGenerator(testJob(), m)
	for i, s := range steps {
		s.Number = uint64(i)
		result, err := l.run(t.Context(), s)
		require.NoError(t, err)
		last = result
	}
	return last
}

var (
	fill   = Step{Op: OpFill}
	verify = Step{Op: OpVerify}
	mixed  = Step{Op: OpLoad, Mix: Mix{Name: "mix", Puts: 50}, Duration: 10 * time.Second}
)

// In a closed loop each client waits for its response. In an open loop it follows a schedule.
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

// The result of a step includes the preceding steps that set Continue.
func TestContinuedSteps(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, mix := range []Mix{mixed.Mix, {Name: "cas", CAS: true}} {
			part := Step{Op: OpLoad, Mix: mix, Duration: time.Second, Continue: true}
			last := part
			last.Continue = false
			m := &memTarget{latency: 10 * time.Millisecond, putErr: func(n int) error {
				if n > 10 && n%2 == 0 { // the first 10 puts are the fill step
					return &OpError{Reason: "refused", Err: errors.New("no")}
				}
				return nil
			}}
			result := runSteps(t, m, fill, part, part, last)
			require.EqualValues(t, 1200, result.OK+result.Failed)
			require.Equal(t, result.Failed, result.Errors["refused"])
			require.InDelta(t, 3*time.Second, result.Elapsed, 1e6)
			require.InDelta(t, float64(result.OK)/3, result.Throughput, 1)
			require.Zero(t, result.Wrong)
			m.put = 0
			next := runSteps(t, m, fill, part, last, last)
			require.EqualValues(t, 400, next.OK+next.Failed, "a step after one without Continue should start from zero")
		}
	})
}

// If the target cannot keep up, latency includes the backlog. Operations that have not started
// after twice the step's duration are counted as NotStarted.
func TestOpenLoopFallsBehind(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := Step{Op: OpLoad, Mix: Mix{Name: "put", Puts: 100}, Rate: 100, Duration: 10 * time.Second}
		result := runSteps(t, &memTarget{latency: 100 * time.Millisecond}, fill, s)
		require.InDelta(t, 800, result.OK, 8)
		require.EqualValues(t, 1000, result.OK+result.NotStarted)
		require.Greater(t, result.Puts.Max, 10*time.Second)
		require.InDelta(t, 130*time.Millisecond, result.MaxGap, 1e6) // until the first success of the last client
	})
}

// A pool keeps to the schedule under the load of TestOpenLoopFallsBehind. Once it is full, latency
// includes the backlog.
func TestPoolKeepsSchedule(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := Step{Op: OpLoad, Mix: Mix{Puts: 50}, Rate: 100, Duration: 10 * time.Second, Pooled: true}
		for latency, want := range map[time.Duration]time.Duration{
			100 * time.Millisecond: 100 * time.Millisecond,
			200 * time.Millisecond: 10 * time.Second,
		} {
			result := runSteps(t, &memTarget{latency: latency}, fill, s)
			require.EqualValues(t, 1000, result.OK)
			require.InEpsilon(t, want, max(result.Puts.Max, result.Gets.Max), 0.02)
			require.Zero(t, result.Stale+result.Missing+result.Wrong)
		}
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
			result, err := l.run(t.Context(), verify)
			require.NoError(t, err)
			require.EqualValues(t, 10, c.want(result))
			require.EqualValues(t, 10, result.OK)
		})
	}
}

func TestEarlierRunHidesNoLostWrite(t *testing.T) {
	m := &memTarget{}
	runSteps(t, m, fill, fill)
	earlier := maps.Clone(m.values)
	job := testJob()
	job.BaseVersion = 2
	l := newGenerator(job, m)
	_, err := l.run(t.Context(), fill)
	require.NoError(t, err)
	m.values = earlier
	result, err := l.run(t.Context(), verify)
	require.NoError(t, err)
	require.Equal(t, job.Keys, result.Stale)
}

// A get may return a version newer than the acknowledged one, but not an older one.
func TestStale(t *testing.T) {
	for acknowledged, want := range map[uint64]int64{1: 0, 2: 10} {
		m := &memTarget{values: map[string][]byte{}}
		l := newGenerator(testJob(), m)
		_, err := l.run(t.Context(), fill)
		require.NoError(t, err)
		for i := range l.acked {
			l.acked[i].Store(acknowledged)
		}
		result, err := l.run(t.Context(), verify)
		require.NoError(t, err)
		require.Equal(t, want, result.Stale)
	}
}

// A put that was not acknowledged may be either present or missing.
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
		result := runSteps(t, m, fill, Step{Op: OpLoad, Mix: Mix{Name: "put", Puts: 100}, Duration: time.Second}, verify)
		require.EqualValues(t, 10, result.OK)
		require.Zero(t, result.Missing+result.Stale+result.Wrong)
		result = runSteps(t, m, Step{Op: OpLoad, Mix: Mix{Name: "put", Puts: 100}, Duration: time.Second})
		require.InDelta(t, 1000, result.OK, 1)
		require.InDelta(t, 1000, result.Failed, 1)
		require.InDelta(t, 2000, result.Unknown, 1)
		require.Len(t, result.Errors, 3)
		require.Equal(t, result.Failed, result.Errors["refused"])
		require.Equal(t, result.Unknown, result.Errors["lost"]+result.Errors["timeout"])
	})
	synctest.Test(t, func(t *testing.T) {
		_, err := newGenerator(testJob(), &memTarget{putErr: func(int) error { return io.ErrUnexpectedEOF }}).run(t.Context(), fill)
		require.ErrorContains(t, err, "no put has succeeded for 1m0s: unexpected EOF")
	})
}

// After a CAS step, the counter is checked against the acknowledged increments.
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
	}{
		{&memTarget{}, 0},
		{&memTarget{putErr: fails}, 0},
		{&memTarget{putErr: fails, applyFailed: true}, 1},
		{&memTarget{putErr: lost}, 0},
		{&memTarget{putErr: lost, applyFailed: true}, 0},
	} {
		synctest.Test(t, func(t *testing.T) {
			c.m.latency = time.Millisecond
			result := runSteps(t, c.m, fill, swaps, swaps)
			require.Equal(t, c.wrong, result.Wrong)
			require.EqualValues(t, 4000, result.OK+result.Failed+result.Unknown)
			require.EqualValues(t, 2000, result.Retries)
		})
	}
}

func TestServe(t *testing.T) {
	targets := Targets{"memory": func(context.Context, Job) (Target, error) { return &memTarget{values: map[string][]byte{}}, nil }}
	serve := func(requests ...any) (answers []response, err error) {
		var in, out bytes.Buffer
		for _, o := range requests {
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
	require.ErrorContains(t, err, `unknown step "dance"`)
	require.Equal(t, err.Error(), answers[1].Error)
}

func TestHotKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := &memTarget{latency: time.Millisecond}
		r := runSteps(t, m, Step{Op: OpLoad, Mix: Mix{Puts: 100, Hot: true}, Rate: 400, Duration: time.Second})
		require.EqualValues(t, []int64{400, 200, 200, 200}, []int64{r.OK, r.Hot.OK, r.Puts.Count, r.Hot.Puts.Count})
		require.Len(t, m.values, 1+5, "the hot key, and the keys of the two other clients")
	})
}

func TestVerifyRetriesRejectedGets(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		overloaded := errors.New("overloaded")
		m := &memTarget{getErr: func(n int) error {
			if n <= 25 {
				return overloaded
			}
			return nil
		}}
		m.tamper = func([][]byte) [][]byte { return nil }
		result := runSteps(t, m, fill, verify)
		require.EqualValues(t, 25, result.Failed)
		require.Equal(t, testJob().Keys, result.Missing, "every key is checked once")
	})
}

func TestFailedVerifyReportsLastErrorAndLosses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := &memTarget{values: map[string][]byte{}, tamper: func([][]byte) [][]byte { return nil }}
		m.getErr = func(n int) error {
			switch {
			case n <= 3:
				return nil
			case n <= 25:
				return errors.New("overloaded")
			}
			return errors.New("corrupt")
		}
		g := newGenerator(testJob(), m)
		_, err := g.run(t.Context(), fill)
		require.NoError(t, err)
		_, err = g.run(t.Context(), verify)
		require.ErrorContains(t, err, "verify: no get has succeeded for 1m0s: corrupt (key ")
		require.ErrorContains(t, err, "3 earlier results were stale, missing or wrong")
	})
}
