package admission

import (
	"encoding/binary"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// model is a server with one queue behind a Shedder. It advances in steps of a millisecond.
type model struct {
	shedder  Shedder
	now      time.Time
	capacity int           // operations per millisecond
	latency  time.Duration // of an operation that has left the queue
	paused   bool
	oneKey   bool
	twoSteps bool // each operation has a continuation, as a quorum put does
	keys     uint64

	queue, running []modelOp
}

type modelOp struct {
	permit     Permit
	began, due time.Time
	continues  bool
}

type modelStats struct {
	rejected  int
	latencies []time.Duration
}

func (s modelStats) percentile(p int) time.Duration {
	slices.Sort(s.latencies)
	return s.latencies[len(s.latencies)*p/100]
}

func newModel() *model {
	return &model{now: time.Unix(1, 0), capacity: 4, latency: 2 * time.Millisecond}
}

// run starts arrivals() operations in each millisecond.
func (m *model) run(length time.Duration, arrivals func() int) (s modelStats) {
	for end := m.now.Add(length); m.now.Before(end); m.now = m.now.Add(time.Millisecond) {
		for range arrivals() {
			if !m.oneKey {
				m.keys++
			}
			permit, err := m.shedder.Admit(m.now, binary.AppendUvarint(nil, m.keys), false)
			if err != nil {
				s.rejected++
				continue
			}
			m.queue = append(m.queue, modelOp{permit: permit, began: m.now, continues: m.twoSteps})
		}
		for i := 0; i < m.capacity && len(m.queue) > 0 && !m.paused; i++ {
			m.queue[0].due = m.now.Add(m.latency)
			m.running, m.queue = append(m.running, m.queue[0]), m.queue[1:]
		}
		for ; len(m.running) > 0 && !m.running[0].due.After(m.now); m.running = m.running[1:] {
			m.running[0].permit.Release(m.now, Served)
			if op := m.running[0]; op.continues {
				permit, _ := m.shedder.Admit(m.now, binary.AppendVarint(nil, m.now.UnixNano()), true)
				m.queue = append(m.queue, modelOp{permit: permit, began: op.began})
			} else {
				s.latencies = append(s.latencies, m.now.Sub(op.began))
			}
		}
	}
	return s
}

func perMillisecond(n int) func() int { return func() int { return n } }

// clients returns the arrivals of n clients that each have one operation in flight.
func (m *model) clients(n int) func() int {
	return func() int { return min(n-len(m.queue)-len(m.running), 50) }
}

func TestOverload(t *testing.T) {
	// At ten times the capacity, the end of each episode lets in a second of work.
	for rate, percentile := range map[int]int{5: 99, 8: 99, 40: 75} {
		m := newModel()
		m.run(3*time.Second, perMillisecond(rate))
		s := m.run(30*time.Second, perMillisecond(rate))
		require.InEpsilon(t, 30*4000, len(s.latencies), 0.01)
		require.Less(t, s.percentile(percentile), 250*time.Millisecond)

		m.run(2*time.Second, perMillisecond(3))
		s = m.run(time.Second, perMillisecond(3))
		require.Zero(t, s.rejected)
		require.Less(t, s.percentile(99), 10*time.Millisecond)
	}
}

// An operation with two steps waits in the queue twice, also when an episode ends.
func TestOverloadWithTwoSteps(t *testing.T) {
	m := newModel()
	m.twoSteps = true
	m.run(2*time.Second, perMillisecond(4))
	s := m.run(15*time.Second, perMillisecond(4))
	require.InEpsilon(t, 15*2000, len(s.latencies), 0.01)
	require.Less(t, s.percentile(99), 250*time.Millisecond)
}

// A server that is briefly slow, as during a flush, catches up by itself. One that stays slow does
// not.
func TestBriefSlowdownIsNoOverload(t *testing.T) {
	m := newModel()
	run := func(capacity int, length time.Duration) modelStats {
		m.capacity = capacity
		return m.run(length, perMillisecond(3))
	}
	run(4, 10*time.Second)
	require.Zero(t, run(1, 700*time.Millisecond).rejected)
	require.Zero(t, run(4, 10*time.Second).rejected)
	require.Positive(t, run(1, 2*time.Second).rejected)
}

func TestFixedNumberOfClientsMayWait(t *testing.T) {
	m := newModel()
	require.Zero(t, m.run(10*time.Second, m.clients(3000)).rejected)
}

// Rejections must end after an overload, even if the remaining clients exceed the limit.
func TestRejectionsEndAfterOverload(t *testing.T) {
	m := newModel()
	m.run(20*time.Second, perMillisecond(8))
	require.Positive(t, m.run(2*maxEpisode, m.clients(2000)).rejected)
	require.Zero(t, m.run(maxEpisode, m.clients(2000)).rejected)
}

func TestStallIsNoOverload(t *testing.T) {
	m := newModel()
	m.run(time.Second, perMillisecond(2))
	m.paused = true
	m.run(1500*time.Millisecond, perMillisecond(2))
	m.paused = false
	require.Zero(t, m.run(5*time.Second, perMillisecond(2)).rejected)
}

func TestHotKeyIsNoOverload(t *testing.T) {
	m := newModel()
	m.oneKey = true
	require.Zero(t, m.run(5*time.Second, perMillisecond(8)).rejected)
}

// A latency that rises without a queue may start an episode, but must not keep the limit low.
func TestSlowServerKeepsServing(t *testing.T) {
	m := newModel()
	for m.latency < 600*time.Millisecond {
		m.run(100*time.Millisecond, perMillisecond(3))
		m.latency += 20 * time.Millisecond
	}
	m.run(15*time.Second, perMillisecond(3))
	require.Zero(t, m.run(30*time.Second, perMillisecond(3)).rejected)
}

// expire runs operations that all time out, and returns how many of them are rejected.
func expire(timeout time.Duration) (rejected int) {
	var s Shedder
	var pending [][]Permit
	for ms := range int64(5000) {
		now, admitted := time.UnixMilli(ms), []Permit{}
		for i := range int64(20) {
			permit, err := s.Admit(now, binary.AppendVarint(nil, 20*ms+i), false)
			admitted = append(admitted, permit)
			if err != nil {
				rejected++
			}
		}
		pending = append(pending, admitted)
		if ms >= timeout.Milliseconds() {
			for _, permit := range pending[ms-timeout.Milliseconds()] {
				permit.Release(now, Expired)
			}
		}
	}
	return rejected
}

func TestTimeouts(t *testing.T) {
	require.Zero(t, expire(10*time.Millisecond))
	require.Positive(t, expire(100*time.Millisecond))
}

func TestSeparateBurstsAreNoOverload(t *testing.T) {
	m := newModel()
	for range 3 {
		m.paused = true
		require.Zero(t, m.run(1500*time.Millisecond, m.clients(200)).rejected)
		m.paused = false
		m.run(time.Minute, perMillisecond(0))
	}
}

func TestContinuationIsNeverRejected(t *testing.T) {
	m := newModel()
	m.run(2*time.Second, perMillisecond(40))
	for key := range 1000 {
		_, err := m.shedder.Admit(m.now, binary.AppendUvarint(nil, uint64(key)), true)
		require.NoError(t, err)
	}
	_, err := m.shedder.Admit(m.now, nil, false)
	require.ErrorIs(t, err, core.ErrOverloaded)
}
