package hotkey

// sketchKeys is the capacity of a sketch. A key stays in a sketch while it has more than one part
// in sketchKeys of the total weight.
const sketchKeys = 128

// sketch is a weighted Space-Saving summary (Metwally, Agrawal and El Abbadi, "Efficient
// Computation of Frequent and Top-k Elements in Data Streams", ICDT 2005). It sees only about a
// thousand samples per second, so a linear search is fast enough. The zero value is empty.
type sketch []counter

type counter struct {
	id     ID
	weight int64 // an upper bound: includes the weight of the keys evicted from this counter
	tally        // a lower bound: the traffic since the key took over the counter
	key    []byte
}

// tally is a key's traffic, as extrapolated from a number of samples.
type tally struct{ operations, bytes, samples int64 }

func (t *tally) add(u tally) {
	t.operations += u.operations
	t.bytes += u.bytes
	t.samples += u.samples
}

// reliable reports whether t is exact, or has enough samples to be extrapolated.
func (t *tally) reliable() bool {
	const minSamples = 3
	return t.samples == t.operations || t.samples >= minSamples
}

// add counts a sample. If the sketch is full, a new key takes over the lightest counter. add does
// not retain key.
func (s *sketch) add(id ID, key []byte, weight int64, t tally) {
	c := s.find(id)
	if c == nil {
		c = s.victim()
		c.id, c.key, c.tally = id, append(c.key[:0], key...), tally{}
	}
	c.weight += weight
	c.add(t)
}

// find returns the counter of a key, or nil.
func (s sketch) find(id ID) *counter {
	for i := range s {
		if s[i].id == id {
			return &s[i]
		}
	}
	return nil
}

// victim returns an unused counter, or else the lightest one.
func (s *sketch) victim() *counter {
	if len(*s) < sketchKeys {
		*s = append(*s, counter{})
		return &(*s)[len(*s)-1]
	}
	lightest := &(*s)[0]
	for i := range *s {
		if c := &(*s)[i]; c.weight < lightest.weight {
			lightest = c
		}
	}
	return lightest
}
