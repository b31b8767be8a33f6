package block

// RawIter iterates forward over a block and treats the keys as opaque bytes. It is used for meta
// blocks, such as the properties and the metaindex.
type RawIter struct {
	layout
	next int
	key  []byte
	val  []byte
	err  error
}

// Init positions the iterator before the first entry of the block in data.
func (i *RawIter) Init(data []byte, origin Origin) error {
	*i = RawIter{key: i.key[:0]}
	i.err = i.parse(data, origin)
	return i.err
}

// Next moves to the next entry, or to the first one after Init.
func (i *RawIter) Next() bool {
	if i.err != nil || i.next >= i.end {
		return false
	}
	e, ok := i.entryAt(i.next)
	if !ok || e.shared > len(i.key) {
		i.err = i.origin.Errorf("invalid entry at byte %d of %d", i.next, i.end)
		return false
	}
	i.key = append(i.key[:e.shared], i.data[e.keyAt:e.valAt]...)
	i.val = i.data[e.valAt:e.next:e.next]
	i.next = e.next
	return true
}

// Key returns the current key, which is valid until the iterator moves.
func (i *RawIter) Key() []byte { return i.key }

// Value returns the current value, which aliases the block.
func (i *RawIter) Value() []byte { return i.val }

// Err returns the corruption error that stopped the iterator, if any.
func (i *RawIter) Err() error { return i.err }
