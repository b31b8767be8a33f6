package client

import (
	"bytes"
	"fmt"
	"math/big"
	"math/rand/v2"
)

// The values of a split key. docs/cluster/split-keys.md describes them for other clients.
const (
	layoutFormat = "cambium-split/1 counter generation=%016x shards=%d deleting=%t"
	shardFormat  = "cambium-shard/1 generation=%016x\n" // followed by the payload
)

// layout is the value that is stored under the name of a split key. The zero value stands for an
// absent key.
type layout struct {
	generation uint64 // random and not 0; tells a key from an earlier one with the same name
	shards     int
	deleting   bool
}

func newLayout() layout { return layout{generation: max(rand.Uint64(), 1)} }

func (l layout) exists() bool { return l.generation != 0 }

func (l layout) encode() []byte {
	return fmt.Appendf(nil, layoutFormat, l.generation, l.shards, l.deleting)
}

// decodeLayout returns the layout in item, or the zero layout if item is absent.
func decodeLayout(item *Item) (l layout, err error) {
	live := item.Live()
	if len(live) == 0 {
		return layout{}, nil
	}
	const longest = 128
	data := live[0].Data[:min(len(live[0].Data), longest)]
	_, err = fmt.Sscanf(string(data), layoutFormat, &l.generation, &l.shards, &l.deleting)
	if err != nil || len(live) > 1 || !l.exists() || l.shards < 1 || l.shards > maxShards || !bytes.Equal(l.encode(), live[0].Data) {
		return layout{}, wrongType(item.Key, "split counter")
	}
	return l, nil
}

func encodeShard(generation uint64, payload []byte) []byte {
	return append(fmt.Appendf(nil, shardFormat, generation), payload...)
}

var shardHeaderBytes = len(encodeShard(0, nil))

// decodeShard returns the content of item, or the generation 0 if it is absent. The payload aliases
// item.
func decodeShard(item *Item) (generation uint64, payload []byte, err error) {
	live := item.Live()
	if len(live) == 0 {
		return 0, nil, nil
	}
	header := live[0].Data[:min(len(live[0].Data), shardHeaderBytes)]
	_, err = fmt.Sscanf(string(header), shardFormat, &generation)
	if err != nil || len(live) > 1 || generation == 0 || !bytes.Equal(header, encodeShard(generation, nil)) {
		return 0, nil, wrongType(item.Key, "shard")
	}
	return generation, live[0].Data[len(header):], nil
}

// decodeSum decodes the payload of a counter's shard, a decimal integer. An empty payload is 0.
func decodeSum(key, payload []byte) (*big.Int, error) {
	// No counter gets near this size, and the time to parse a number is quadratic in its length.
	const longest = 64
	if len(payload) == 0 {
		return new(big.Int), nil
	}
	if len(payload) <= longest {
		if sum, ok := new(big.Int).SetString(string(payload), 10); ok {
			return sum, nil
		}
	}
	return nil, wrongType(key, "shard of a counter")
}

func wrongType(key []byte, want string) error {
	return invalid("key", key, fmt.Errorf("%w: it holds a value that is not a %s; delete that value, or use another name", ErrWrongType, want))
}
