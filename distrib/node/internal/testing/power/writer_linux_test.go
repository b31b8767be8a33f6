package power

import (
	"context"
	"fmt"
	"hash/crc32"
	"maps"
	"math/rand/v2"
	"slices"
	"time"
)

// change is a put, or a delete if value is nil.
type change struct {
	key   string
	value []byte
}

// digest identifies the state of a key. It is zero if the key is absent.
type digest struct {
	bytes int
	crc   uint32
}

func digestOf(value []byte) digest { return digest{len(value), crc32.ChecksumIEEE(value)} }

// writer writes its own keys, and remembers the state that each must have. Unlike in the load of
// package chaos, most keys are never overwritten, so the loss of an old table cannot go unnoticed.
type writer struct {
	id           int
	source       *rand.ChaCha8
	writes       int                 // acknowledged changes
	acknowledged map[string]digest   // has all keys
	settled      []string            // the keys that may be written again
	inDoubt      []map[string]digest // batches that were not acknowledged; their keys are not settled
}

func newWriter(id int, seed uint64) *writer {
	source := rand.NewChaCha8([32]byte(encode([4]uint64{seed, uint64(id)})))
	return &writer{id: id, source: source, acknowledged: map[string]digest{}}
}

// run writes until the power fails, which must cancel ctx.
func (w *writer) run(ctx context.Context, s system) {
	random := rand.New(w.source)
	for ctx.Err() == nil {
		var batch []change
		digests := map[string]digest{}
		for range 1 + random.IntN(s.maxBatch()) {
			c := w.nextChange(random)
			batch = append(batch, c)
			digests[c.key] = digestOf(c.value)
		}
		if s.write(ctx, batch) != nil || ctx.Err() != nil {
			w.inDoubt = append(w.inDoubt, digests)
			time.Sleep(50 * time.Millisecond)
			continue
		}
		for _, c := range batch {
			w.writes++
			w.acknowledged[c.key] = digests[c.key]
			w.settled = append(w.settled, c.key)
		}
	}
}

// nextChange returns an insert, an overwrite or a delete. Values have 16 bytes to 128 KiB.
func (w *writer) nextChange(random *rand.Rand) change {
	size := 16 << random.IntN(13)
	c := change{value: make([]byte, size+random.IntN(size))}
	_, _ = w.source.Read(c.value)
	if len(w.settled) == 0 || random.IntN(3) > 0 {
		c.key = fmt.Sprintf("%d-%d", w.id, len(w.acknowledged))
		w.acknowledged[c.key] = digest{}
		return c
	}
	i := random.IntN(len(w.settled))
	c.key = w.settled[i]
	w.settled = slices.Delete(w.settled, i, i+1)
	if random.IntN(3) == 0 {
		c.value = nil
	}
	return c
}

// reader returns the value of a key, or nil if it is absent.
type reader func(key string) ([]byte, error)

// losses describes the keys for which no majority of the replicas has a permitted state. A batch
// that is in doubt must be applied entirely or not at all.
func (w *writer) losses(replicas []reader) (lost []string) {
	check := func(permitted ...map[string]digest) {
		var wrong []error
		for _, read := range replicas {
			if err := read.holdsOneOf(permitted); err != nil {
				wrong = append(wrong, err)
			}
		}
		if len(wrong) > len(replicas)/2 {
			lost = append(lost, fmt.Sprintf("want one of %v: %v", permitted, wrong))
		}
	}
	for _, key := range w.settled {
		check(map[string]digest{key: w.acknowledged[key]})
	}
	for _, after := range w.inDoubt {
		before := map[string]digest{}
		for key := range after {
			before[key] = w.acknowledged[key]
		}
		check(before, after)
	}
	return lost
}

// holdsOneOf returns an error unless the replica is in one of the states, which have the same keys.
func (read reader) holdsOneOf(states []map[string]digest) error {
	found := map[string]digest{}
	for key := range states[0] {
		value, err := read(key)
		if err != nil {
			return err
		}
		found[key] = digestOf(value)
	}
	if !slices.ContainsFunc(states, func(state map[string]digest) bool { return maps.Equal(state, found) }) {
		return fmt.Errorf("found %v", found)
	}
	return nil
}
