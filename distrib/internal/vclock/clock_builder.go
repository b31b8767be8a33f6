package vclock

import "slices"

// clockBuilder computes the union of many clocks. Unlike repeated calls of Clock.Union, it does not
// copy the partial result at every step. The zero value is ready to use.
type clockBuilder struct {
	entries []entry // sorted by actor; each extra is unsorted and may have redundant counters
}

// entryOf returns the entry of a, and creates it if necessary.
func (b *clockBuilder) entryOf(a Actor) *entry {
	i, ok := Clock{b.entries}.search(a)
	if !ok {
		b.entries = slices.Insert(b.entries, i, entry{Actor: a})
	}
	return &b.entries[i]
}

func (b *clockBuilder) add(c Clock) {
	for _, e := range c.entries {
		sum := b.entryOf(e.Actor)
		sum.upTo = max(sum.upTo, e.upTo)
		sum.extra = append(sum.extra, e.extra...)
	}
}

func (b *clockBuilder) addDot(d Dot) {
	if d.Counter > 0 {
		sum := b.entryOf(d.Actor)
		sum.extra = append(sum.extra, d.Counter)
	}
}

// clock returns the union. The caller must not use b afterwards.
func (b *clockBuilder) clock() Clock {
	for i, e := range b.entries {
		b.entries[i] = e.union(entry{})
	}
	return Clock{b.entries}
}
