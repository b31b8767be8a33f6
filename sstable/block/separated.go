package block

import "encoding/binary"

// interleave converts a block with separated keys and values to the ordinary layout, in new memory.
// The values start at valuesAt. Converting the block keeps this rare layout out of the iterators'
// inner loops.
func (l *layout) interleave(valuesAt uint32) error {
	if uint64(valuesAt) > uint64(l.end) {
		return l.origin.Errorf("values start at byte %d, but the entries end at byte %d", valuesAt, l.end)
	}
	keys, values := l.data[:valuesAt], l.data[valuesAt:l.end]
	out := make([]byte, 0, len(l.data))
	restarts := make([]byte, 0, 4*l.restarts)
	at, valueAt := 0, 0
	for at < len(keys) {
		isRestart := len(restarts) < 4*l.restarts && l.restart(len(restarts)/4) == at
		var field [4]uint32 // shared, unshared, value length and, at a restart point, value offset
		var fieldEnd [4]int
		keyAt := at
		for i := 0; i < 3 || (i == 3 && isRestart); i++ {
			if field[i], keyAt = uvarint32(keys, keyAt); keyAt == 0 {
				return l.origin.Errorf("invalid entry at byte %d of %d", at, len(keys))
			}
			fieldEnd[i] = keyAt
		}
		if uint64(field[1]) > uint64(len(keys)-keyAt) || uint64(field[2]) > uint64(len(values)-valueAt) ||
			(isRestart && uint64(field[3]) != uint64(valueAt)) {
			return l.origin.Errorf("invalid entry at byte %d of %d", at, len(keys))
		}
		if isRestart {
			restarts = binary.LittleEndian.AppendUint32(restarts, uint32(len(out)))
		}
		keyEnd, valueEnd := keyAt+int(field[1]), valueAt+int(field[2])
		out = append(out, keys[at:fieldEnd[2]]...)
		out = append(out, keys[keyAt:keyEnd]...)
		out = append(out, values[valueAt:valueEnd]...)
		at, valueAt = keyEnd, valueEnd
	}
	if valueAt != len(values) || (len(keys) > 0 && len(restarts) != 4*l.restarts) {
		return l.origin.Errorf("the separated keys account for %d of %d value bytes and %d of %d restart points",
			valueAt, len(values), len(restarts)/4, l.restarts)
	}
	*l = layout{data: append(out, restarts...), end: len(out), restarts: len(restarts) / 4, origin: l.origin}
	return nil
}
