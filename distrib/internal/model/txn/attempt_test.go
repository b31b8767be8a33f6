package txn

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
)

// heldKeys implements Registers without failures or other transactions.
type heldKeys map[string]bool

func (h heldKeys) execute(steps ...Step) []Reply {
	replies := make([]Reply, len(steps))
	for i, s := range steps {
		replies[i].Verdict = register.Done
		if s.Op.Kind == register.Intend {
			h[string(s.Key)] = true
		} else {
			delete(h, string(s.Key))
		}
	}
	return replies
}

func (h heldKeys) try(q *Request) (Result, error) {
	return Try(h.execute, q, &Slot{}, Attempt{Tick: func() distrib.Timestamp { return 1 }})
}

func TestReaderDecidesWithoutKeys(t *testing.T) {
	held := heldKeys{}
	_, err := held.try(&Request{Keys: []Key{{[]byte("a"), false}, {[]byte("b"), false}}, Decide: func([]Read) ([]Write, error) {
		require.Empty(t, held)
		return nil, errNoCounter
	}})
	require.Equal(t, errNoCounter, err)
}

func TestKeepSomeKeys(t *testing.T) {
	held := heldKeys{}
	r, err := held.try(&Request{
		Keys:   []Key{{[]byte("a"), true}, {[]byte("b"), true}},
		Decide: func([]Read) ([]Write, error) { return nil, nil },
		Keeps:  func(key int) bool { return key == 1 },
	})
	require.NoError(t, err)
	require.True(t, r.KeptKeys)
	require.Equal(t, heldKeys{"b": true}, held)
}
