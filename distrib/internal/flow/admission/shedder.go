package admission

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/zeebo/xxh3"

	"github.com/cambiumdb/cambium/internal/testing/mutants"
)

// Overview of load shedding
//
// Operations can queue for a CPU, a disk or a link on any of their replicas, and all these queues
// show in their latency. The shedder therefore measures only latency:
//
//  1. In each window, it takes the 90th percentile of the latency. It subtracts the base latency,
//     which it last saw with few operations in flight. The rest is queueing delay.
//  2. An episode of shedding starts if the delay is long, and the queue is long and growing. A
//     fixed number of clients cannot make a queue grow, and neither can a stall that is over. The
//     backlog of a brief slowdown does not count. A slow cluster would reach its timeouts before
//     its queue is long, so an episode also starts if the delay stays very long.
//  3. During the episode, the shedder limits the operations in flight to the number at which the
//     delay would be targetDelay. By Little's law, the two are proportional. As in FAST TCP (Wei
//     et al., 2006), it adds a constant, so that several shedders share the cluster evenly.
//  4. The episode ends after a fixed time. Only lifting the limit shows whether the rejected
//     clients are too many, or are a fixed number that could have waited.
//  5. If the queue then keeps growing and is long, the next episode starts at once, and
//     lasts longer.
//
// The base changes only outside an episode and at its end. Otherwise two shedders would keep
// mistaking each other's queues for the base. If slow disks and not a queue have caused an episode,
// it ends with few operations in flight, and so with the right base.

const (
	// A window lasts from minWindow to maxWindow, and ends as soon as it has minSamples.
	minWindow, maxWindow, minSamples = 100 * time.Millisecond, time.Second, 32
	// Up to fewInFlight operations form no queue.
	fewInFlight = 3 * headroom
	// A delay up to shortDelay is no sign of overload.
	shortDelay = 75 * time.Millisecond
	// A delay is long above longDelay, and a queue above longQueue operations.
	longDelay, longQueue = 200 * time.Millisecond, 512
	// A delay stays very long if it exceeds maxDelay for maxDelayPeriod, with more than minQueue
	// operations in flight.
	maxDelay, maxDelayPeriod, minQueue = time.Second, 2 * time.Second, 64
	// targetDelay and headroom are the delay and the constant of step 3. A quorum put has that
	// delay twice.
	targetDelay, headroom = 50 * time.Millisecond, 8
	// In step 5, a queue is also long at relapseFactor times the limit.
	relapseFactor = 2
	// Successive episodes double in length, from minEpisode to maxEpisode.
	minEpisode, maxEpisode = 4 * time.Second, 8 * time.Second
	// maxPerKey is the number of operations on one key that the shedder counts. The others wait
	// for their key rather than for the cluster, and Inflight limits them.
	maxPerKey = 8
	// maxLimitGrowth bounds the limit, relative to the operations in flight.
	maxLimitGrowth = 512
)

// Shedder admits operations by queueing delay. The zero value is ready to use. It reads no clock.
type Shedder struct {
	mu       sync.Mutex // guards the fields below
	inFlight int
	perKey   [4096]uint8 // in-flight operations by key hash

	base      time.Duration
	lastQueue time.Time // the end of the last window with more than fewInFlight
	firstPeak int       // of the window in which the delay rose above shortDelay, or 0
	lateSince time.Time // when the delay rose above maxDelay, or zero
	limit     int       // of step 3; always up to date
	slowdown  slowdown

	// The current or last episode.
	end          time.Time
	length       time.Duration
	peakAfterEnd int // in the minWindow after end

	// The current window.
	began   time.Time
	peak    int         // the maximum of inFlight
	samples [128]sample // the latest ones
	sampled int
}

// sample describes one finished operation.
type sample struct {
	latency  time.Duration
	inFlight int  // when it was admitted, including itself
	expired  bool // so its latency would have been longer
}

// Permit stands for an admitted operation. Releasing the zero value does nothing.
type Permit struct {
	shedder  *Shedder
	slot     int // index in Shedder.perKey
	inFlight int
	began    time.Time
}

// Admit admits an operation on key that has arrived at now, or returns a *core.OverloadedError. The
// caller must release the permit exactly once.
//
// isContinuation means that an earlier step of the operation has been admitted. Admit then never
// fails, because that would waste the work of the earlier step.
func (s *Shedder) Admit(now time.Time, key []byte, isContinuation bool) (Permit, error) {
	slot := int(xxh3.Hash(key) % uint64(len(s.perKey)))
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.inFlight == 0 && now.Sub(s.began) > maxWindow { // the measurements are from an earlier load
		s.sampled, s.peak, s.firstPeak, s.lateSince = 0, 0, 0, time.Time{}
	}
	s.resumeIfGrowing(now)
	switch {
	case now.Before(s.end) && s.inFlight >= s.limit && !isContinuation && !mutants.Enabled(mutants.NeverShedLoad):
		return Permit{}, errShed
	case s.perKey[slot] == maxPerKey:
		return Permit{}, nil
	}
	s.perKey[slot]++
	s.inFlight++
	s.peak = max(s.peak, s.inFlight)
	return Permit{shedder: s, slot: slot, inFlight: s.inFlight, began: now}, nil
}

var errShed = Overloaded(Shedding)

// Result is how an operation has ended.
type Result uint8

// The results.
const (
	Ignored Result = iota // its latency says nothing about the load, for example after an error
	Served
	Expired // its caller has given up
)

// ResultOf returns the result of an operation that has ended with err.
func ResultOf(err error) Result {
	switch {
	case err == nil:
		return Served
	case errors.Is(err, context.DeadlineExceeded), errors.Is(err, context.Canceled):
		return Expired
	}
	return Ignored
}

// Release ends the operation.
func (p Permit) Release(now time.Time, result Result) {
	s := p.shedder
	if s == nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.perKey[p.slot]--
	s.inFlight--
	finished := sample{now.Sub(p.began), p.inFlight, result == Expired}
	// A caller with a very short timeout must not make the cluster look overloaded.
	if result == Ignored || (finished.expired && finished.latency < s.base+shortDelay) {
		return
	}
	if s.sampled == 0 {
		s.began = now
	}
	s.samples[s.sampled%len(s.samples)] = finished
	s.sampled++
	if length := now.Sub(s.began); length >= maxWindow || (length >= minWindow && s.sampled >= minSamples) {
		s.endWindow(now)
	}
}

// endWindow performs the steps of the overview. s.mu must be held.
func (s *Shedder) endWindow(now time.Time) {
	s.slowdown.update(now, s.sampled, s.inFlight)
	samples := s.samples[:min(s.sampled, len(s.samples))]
	peak := s.peak
	s.sampled = 0
	s.peak = s.inFlight
	slices.SortFunc(samples, func(a, b sample) int { return cmp.Compare(a.latency, b.latency) })
	p90 := samples[(len(samples)-1)*9/10]

	shedding := now.Before(s.end)
	if p90.inFlight > fewInFlight || p90.expired {
		s.lastQueue = now
	}
	noQueue := now.Sub(s.lastQueue) >= maxWindow // another shedder's queue can briefly keep the limit low
	if (noQueue && s.end.Sub(now) <= maxWindow) || (!shedding && p90.latency < s.base) {
		s.base = p90.latency
	}
	// The share of the base lets the limit recover quickly if the base is far above the target.
	allowed := s.base + s.base/2 + targetDelay
	s.limit = headroom + int(float64(p90.inFlight)*min(allowed.Seconds()/p90.latency.Seconds(), maxLimitGrowth))
	delay := p90.latency - s.base
	if p90.expired {
		delay += maxDelay
	}
	overloaded := s.observeDelay(now, delay, peak)
	if overloaded && !shedding {
		s.startEpisode(now)
	}
}

// observeDelay records a window with the given delay and peak, and reports whether step 2 calls for
// an episode. s.mu must be held, as for the methods below.
func (s *Shedder) observeDelay(now time.Time, delay time.Duration, peak int) bool {
	switch {
	case delay <= shortDelay:
		s.firstPeak = 0
	case s.firstPeak == 0:
		s.firstPeak = peak
	}
	switch {
	case delay <= maxDelay || peak <= minQueue:
		s.lateSince = time.Time{}
	case s.lateSince.IsZero():
		s.lateSince = now
	case now.Sub(s.lateSince) >= maxDelayPeriod:
		return true
	}
	return delay > longDelay && s.inFlight-s.slowdown.backlog > max(longQueue, s.firstPeak+s.firstPeak/2)
}

// resumeIfGrowing performs step 5.
func (s *Shedder) resumeIfGrowing(now time.Time) {
	switch {
	case !s.endedRecently(now):
	case now.Sub(s.end) < minWindow:
		s.peakAfterEnd = max(s.peakAfterEnd, s.inFlight)
		s.firstPeak = s.peakAfterEnd // the return of the rejected clients is no growth for step 2
	case s.inFlight > max(s.peakAfterEnd+s.peakAfterEnd/4, min(longQueue, relapseFactor*s.limit)):
		s.startEpisode(now)
	}
}

// endedRecently reports whether the last episode is over, but step 5 still applies.
func (s *Shedder) endedRecently(now time.Time) bool {
	return !now.Before(s.end) && now.Sub(s.end) < minEpisode
}

func (s *Shedder) startEpisode(now time.Time) {
	if s.endedRecently(now) {
		s.length = min(2*s.length, maxEpisode)
	} else {
		s.length = minEpisode
	}
	s.end, s.peakAfterEnd = now.Add(s.length), 0
}
