package register

import "github.com/cambiumdb/cambium/distrib/internal/model/core"

// MaxBytes is the size limit of a register's value, with all its siblings. An acceptor stores the
// value as one entry, and the margin covers the rest of its state.
const MaxBytes = core.MaxStoreValueBytes - 64<<10

// tooLarge reports whether v exceeds MaxBytes. Only a value with many large siblings can.
func (v *Value) tooLarge() bool {
	bytes := v.Size()
	if bytes < MaxBytes/2 {
		return false
	}
	for i := range v.Record { // Size allows only for a small causal past
		bytes += len(v.Record[i].Past.Append(nil))
	}
	return bytes > MaxBytes
}

// mayReplaceAll reports whether o is a write that can succeed on a key with several live siblings.
func (o *Operation) mayReplaceAll() bool {
	return o.Kind == Put && (o.If == Always || o.If == IfExists || o.If == IfContextDescends || o.LastWriteWins)
}
