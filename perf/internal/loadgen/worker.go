package loadgen

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"time"
)

const (
	// MinValueSize is the smallest value size. Each value starts with its key's index and its
	// version.
	MinValueSize = 16
	// KeyDigits is the number of decimal digits that follow the prefix in a key.
	KeyDigits = 10
	// OpFill and OpVerify retry an operation every retryPause. They fail if no client succeeds
	// for stallTimeout. An overloaded cluster rejects single operations for much longer.
	retryPause, stallTimeout = 200 * time.Millisecond, time.Minute
)

// worker is one client. It issues one operation at a time.
type worker struct {
	gen         *generator
	step        Step
	id, clients int64
	rng         *rand.Rand
	key         []byte
	value       []byte
	stepStart   time.Time
	lastSuccess time.Time
	timer       *time.Timer // reused, since GC pauses would be measured as server latency

	latencies *latencies

	ok, failed, unknown, notStarted, retries         int64
	siblings, siblingsCreated, stale, missing, wrong int64

	maxGap  time.Duration
	errors  map[string]int64
	lastErr error
}

func newWorker(l *generator, s Step, id int, lat *latencies) *worker {
	return &worker{
		gen: l, step: s, id: int64(id), clients: int64(l.job.Clients), latencies: lat, timer: time.NewTimer(0),
		rng: rand.New(rand.NewPCG(l.job.Seed+s.Number<<32, uint64(id))),
		key: []byte(l.job.Prefix + "0000000000"), value: make([]byte, l.job.ValueSize), errors: map[string]int64{},
	}
}

// start sets the start time of the step.
func (w *worker) start(start time.Time) { w.stepStart, w.lastSuccess = start, start }

// hotIndex is the index of the hot key of Mix.Hot. Its usual writer is one of the hot clients.
const hotIndex = 0

// isHot reports whether the client uses only the hot key. Such clients have no other requests, so
// that a slow hot key delays other keys only if the system under test does.
func (w *worker) isHot() bool { return w.step.Mix.Hot && w.id%2 == 0 }

// load issues operations until the step ends. In an open loop it starts each one at its scheduled
// time and measures latency from that time.
func (w *worker) load(ctx context.Context) error {
	clients := w.clients
	numKeys := (w.gen.job.Keys - w.id + clients - 1) / clients
	interval := time.Duration(0)
	if w.step.Rate > 0 {
		interval = time.Duration(float64(time.Second) * float64(clients) / w.step.Rate)
	}
	offset := interval * time.Duration(w.id) / time.Duration(clients)
	for i := time.Duration(0); ctx.Err() == nil; i++ {
		from := time.Now()
		if interval > 0 {
			intended := offset + i*interval
			if intended >= w.step.Duration {
				return nil
			}
			if from.Sub(w.stepStart) > 2*w.step.Duration {
				w.notStarted += int64((w.step.Duration-intended-1)/interval) + 1
				return nil
			}
			if !w.sleepUntil(ctx, w.stepStart.Add(intended)) {
				break
			}
			from = w.stepStart.Add(intended)
		} else if from.Sub(w.stepStart) >= w.step.Duration {
			return nil
		}
		switch {
		case w.step.Mix.CAS:
			w.doIncrement(ctx, from)
		case w.step.Mix.Txn:
			first := w.rng.Int64N(numKeys)
			second := (first + 1 + w.rng.Int64N(numKeys-1)) % numKeys
			w.doPutPair(ctx, [2]int64{first*clients + w.id, second*clients + w.id}, from)
		case w.isHot() && w.rng.IntN(100) < w.step.Mix.Puts:
			w.put(ctx, hotIndex, 0, from)
		case w.isHot():
			w.doGet(ctx, hotIndex, from, w.gen.values.BelongsTo)
		case w.step.Mix.Shared:
			w.put(ctx, w.rng.Int64N(w.gen.job.Keys), 0, from)
		case w.rng.IntN(100) < w.step.Mix.Puts:
			w.doPut(ctx, w.rng.Int64N(numKeys)*clients+w.id, from)
		default:
			w.doGet(ctx, w.rng.Int64N(w.gen.job.Keys), from, w.gen.values.BelongsTo)
		}
	}
	return ctx.Err()
}

// sleepUntil waits until at. It returns false if ctx ends first.
func (w *worker) sleepUntil(ctx context.Context, at time.Time) bool {
	d := time.Until(at)
	if d <= 0 {
		return true
	}
	w.timer.Reset(d)
	select {
	case <-w.timer.C:
		return true
	case <-ctx.Done():
		return false
	}
}

// fill puts each key that this client owns.
func (w *worker) fill(ctx context.Context) error {
	stride := max(1, w.step.Stride)
	for index := w.id * stride; index < w.gen.keysOf(w.step); index += w.clients * stride {
		if err := w.retry(ctx, "put", func() bool { return w.doPut(ctx, index, time.Now()) }); err != nil {
			return err
		}
	}
	return nil
}

// retry calls try until it reports success, ctx ends, or no worker has succeeded for stallTimeout.
// name is the kind of operation.
func (w *worker) retry(ctx context.Context, name string, try func() bool) error {
	progress := w.gen.progress.Load()
	since := time.Now()
	for !try() {
		if now := w.gen.progress.Load(); now > progress {
			progress = now
			since = time.Now()
		}
		if time.Since(since) >= stallTimeout {
			return fmt.Errorf("%s: no %s has succeeded for %s: %w (key %q)", w.step.Op, name, stallTimeout, w.lastErr, w.key)
		}
		if !w.sleepUntil(ctx, time.Now().Add(retryPause)) {
			return ctx.Err()
		}
	}
	w.gen.progress.Add(1)
	return ctx.Err()
}

// verify gets each key that this client owns and checks every byte of the value.
func (w *worker) verify(ctx context.Context) error {
	belongs := func(value []byte, index int64) bool { return w.gen.values.Check(value, index) == nil }
	for index := w.id; index < w.gen.job.Keys; index += w.clients {
		if err := w.retry(ctx, "get", func() bool { return w.doGet(ctx, index, time.Now(), belongs) }); err != nil {
			return err
		}
	}
	return nil
}

// doPut writes the next version of a key and reports whether it succeeded. Latency is measured from
// the time from.
func (w *worker) doPut(ctx context.Context, index int64, from time.Time) bool {
	w.gen.issued[index] = max(w.gen.issued[index], w.gen.job.BaseVersion) + 1
	ok := w.put(ctx, index, w.gen.issued[index], from)
	if ok {
		w.gen.acked[index].Store(w.gen.issued[index])
	}
	return ok
}

// put writes the given version of a key and reports whether it succeeded.
func (w *worker) put(ctx context.Context, index int64, version uint64, from time.Time) bool {
	w.gen.values.Fill(w.value, index, version)
	var siblings int
	var err error
	if target, ok := w.gen.target.(Overwriter); ok && w.step.Mix.Plain {
		siblings, err = target.Overwrite(ctx, index, w.keyFor(index), w.value, w.step.Mix.Shared || w.isHot())
	} else {
		siblings, err = w.gen.target.Put(ctx, index, w.keyFor(index), w.value)
	}
	if err != nil {
		w.recordFailure(ctx, from, true, err)
		return false
	}
	now := time.Now()
	w.latencies.record(putSucceeded, from, now)
	w.ok++
	if siblings > 1 {
		w.siblingsCreated++
	}
	w.recordSuccess(now)
	return true
}

// doPutPair writes the next versions of two keys in one transaction.
func (w *worker) doPutPair(ctx context.Context, indexes [2]int64, from time.Time) {
	target, ok := w.gen.target.(Transactor)
	if !ok {
		w.recordFailure(ctx, from, false, fmt.Errorf("%s does not support transactions", w.gen.job.Engine))
		return
	}
	var keys, values [2][]byte
	for i, index := range indexes {
		w.gen.issued[index] = max(w.gen.issued[index], w.gen.job.BaseVersion) + 1
		w.gen.values.Fill(w.value, index, w.gen.issued[index])
		keys[i], values[i] = bytes.Clone(w.keyFor(index)), bytes.Clone(w.value)
	}
	if err := target.PutPair(ctx, keys, values); err != nil {
		w.recordFailure(ctx, from, true, err)
		return
	}
	now := time.Now()
	for _, index := range indexes {
		w.gen.acked[index].Store(w.gen.issued[index])
	}
	w.latencies.record(putSucceeded, from, now)
	w.ok++
	w.recordSuccess(now)
}

// doIncrement increments the shared counter, which is the version stored in its key.
func (w *worker) doIncrement(ctx context.Context, from time.Time) {
	target, ok := w.gen.target.(Updater)
	if !ok {
		w.recordFailure(ctx, from, false, fmt.Errorf("%s does not support compare-and-swap", w.gen.job.Engine))
		return
	}
	index := w.gen.counterIndex()
	tries, err := target.Update(ctx, int(w.id), w.keyFor(index), func(old []byte) []byte {
		version := uint64(0)
		if old != nil {
			version = w.gen.values.Version(old)
			if len(old) != w.gen.job.ValueSize || !w.gen.values.BelongsTo(old, index) {
				w.wrong++
			}
		}
		w.gen.values.Fill(w.value, index, version+1)
		return w.value
	})
	w.retries += int64(max(0, tries-1))
	if err != nil {
		w.recordFailure(ctx, from, true, err)
		return
	}
	now := time.Now()
	w.latencies.record(putSucceeded, from, now)
	w.ok++
	w.recordSuccess(now)
}

// doGet reads a key and counts the result if it is wrong, missing or stale. It reports whether the
// get returned a result.
func (w *worker) doGet(ctx context.Context, index int64, from time.Time, belongs func(value []byte, index int64) bool) bool {
	want := w.gen.acked[index].Load() // must be loaded before the get starts
	var found int
	var newest uint64
	wrong := false
	err := w.gen.target.Get(ctx, w.keyFor(index), func(value []byte) {
		found++
		if len(value) != w.gen.job.ValueSize || !belongs(value, index) {
			wrong = true
			return
		}
		newest = max(newest, w.gen.values.Version(value))
	})
	if err != nil {
		w.recordFailure(ctx, from, false, err)
		return false
	}
	now := time.Now()
	w.latencies.record(getSucceeded, from, now)
	w.ok++
	w.recordSuccess(now)
	switch {
	case wrong:
		w.wrong++
	case found == 0 && want > 0:
		w.missing++
	case newest < want:
		w.stale++
	}
	if found > 1 {
		w.siblings++
	}
	return true
}

// keyFor returns the key with the given index. The result is valid until the next call.
func (w *worker) keyFor(index int64) []byte {
	for i := len(w.key) - 1; i >= len(w.key)-KeyDigits; i-- {
		w.key[i] = byte('0' + index%10)
		index /= 10
	}
	return w.key
}

func (w *worker) recordSuccess(now time.Time) {
	w.maxGap = max(w.maxGap, now.Sub(w.lastSuccess))
	w.lastSuccess = now
}

// recordFailure counts an error, unless ctx has ended.
func (w *worker) recordFailure(ctx context.Context, from time.Time, put bool, err error) {
	if ctx.Err() != nil {
		return
	}
	w.latencies.record(failed, from, time.Now())
	unknown, reason := classify(put, err)
	if unknown {
		w.unknown++
	} else {
		w.failed++
	}
	w.errors[reason]++
	w.lastErr = err
}
