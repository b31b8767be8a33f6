package clienttest

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/client"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

var accounts = []string{"a", "b", "c", "d", "e"}

// contender repeats one kind of update. Its zero value transfers between two random accounts.
type contender struct {
	single bool          // it adds 1 to an account with Update
	delay  time.Duration // the running time of its function
}

func (k contender) update(t *testing.T, c *client.Client, among []string, random *rand.Rand) error {
	order := random.Perm(len(among))
	from, to := []byte(among[order[0]]), []byte(among[order[1]])
	if k.single {
		_, err := c.Update(t.Context(), from, func(siblings []distrib.Sibling) ([]byte, error) {
			time.Sleep(k.delay)
			return fmt.Append(nil, counterOf(siblings)+1), nil
		}, client.UpdateOptions{Level: linearLevel})
		return err
	}
	return c.UpdateMany(t.Context(), [][]byte{from, to}, func(items []*client.Item) ([]client.TxnWrite, error) {
		time.Sleep(k.delay)
		return []client.TxnWrite{
			{Key: from, Value: fmt.Append(nil, counterOf(items[0].Siblings)-1)}, {Key: to, Value: fmt.Append(nil, counterOf(items[1].Siblings)+1)},
		}, nil
	}, client.TxnOptions{})
}

// contend runs the contenders for a while, checks the total of the accounts, and returns the number
// of updates of each contender.
func contend(t *testing.T, s *simulatedCluster, among []string, duration time.Duration, contenders []contender) []int {
	counts, stopAt := make([]int, len(contenders)), time.Now().Add(duration)
	var all sync.WaitGroup
	for i, k := range contenders {
		c, random := s.open(), rand.New(rand.NewPCG(1, uint64(i)))
		all.Go(func() {
			for time.Now().Before(stopAt) && assert.NoError(t, k.update(t, c, among, random)) {
				counts[i]++
			}
		})
	}
	all.Wait()
	t.Log("updates:", counts)
	total := 0
	for _, value := range snapshot(t, s.open(), among...) {
		n, _ := strconv.Atoi(value)
		total += n
	}
	for i, k := range contenders {
		if k.single {
			total -= counts[i]
		}
	}
	require.Zero(t, total)
	return counts
}

func TestContendingTransfers(t *testing.T) {
	testenv.Slow(t)
	simulate(t, 3, func(t *testing.T, s *simulatedCluster) {
		counts, total := contend(t, s, accounts, 30*time.Second, make([]contender, 16)), 0
		for _, n := range counts {
			total += n
		}
		require.GreaterOrEqual(t, 2*slices.Min(counts), total/len(counts))
	})
}

// TestNobodyStarves runs one contender against eight of another kind, on two accounts. A starving
// one would finish only one update, after the others have stopped.
func TestNobodyStarves(t *testing.T) {
	testenv.Slow(t)
	const slow = 300 * time.Millisecond
	for name, test := range map[string]struct{ one, others contender }{
		"transfer among updates":      {contender{}, contender{single: true}},
		"slow transfer among updates": {contender{delay: slow}, contender{single: true}},
		"slow transfer":               {contender{delay: slow}, contender{}},
		"update among transfers":      {contender{single: true}, contender{}},
		"slow update among transfers": {contender{single: true, delay: slow}, contender{}},
		"queue beyond the timeout":    {contender{delay: 3 * slow}, contender{delay: 3 * slow}},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, 3, func(t *testing.T, s *simulatedCluster) {
				duration := max(15*time.Second, 60*test.others.delay)
				counts := contend(t, s, accounts[:2], duration, append(slices.Repeat([]contender{test.others}, 8), test.one))
				require.GreaterOrEqual(t, slices.Min(counts), 4)
			})
		})
	}
}

// TestTransfersSurviveFaults cuts off the first owner of one of the accounts.
func TestTransfersSurviveFaults(t *testing.T) {
	testenv.Slow(t)
	for _, fault := range simulatedFaults {
		t.Run(fault.name, func(t *testing.T) {
			simulate(t, 3, func(t *testing.T, s *simulatedCluster) {
				c, random := s.open(), rand.New(rand.NewPCG(1, 1))
				require.NoError(t, contender{}.update(t, c, accounts, random))
				fault.apply(s, s.owners([]byte(accounts[0]))[0])
				for range 10 {
					require.NoError(t, contender{}.update(t, c, accounts[:2], random))
				}
			})
		})
	}
}

// TestUpdateManyGivesUpItsTurn checks that an update without writes releases its keys.
func TestUpdateManyGivesUpItsTurn(t *testing.T) {
	refusal, a, b := errors.New("refused"), []byte("a"), []byte("b")
	for _, test := range []struct {
		writes    []client.TxnWrite
		err, want error
	}{
		{}, {err: refusal, want: refusal},
		{writes: []client.TxnWrite{{Key: []byte("c")}}, want: client.ErrInvalid},
		{writes: []client.TxnWrite{{Key: a}, {Key: a}}, want: client.ErrInvalid},
		{writes: []client.TxnWrite{{Key: a, Delete: true, TTL: time.Second}}, want: client.ErrInvalid},
	} {
		simulate(t, 3, func(t *testing.T, s *simulatedCluster) {
			c, calls := s.open(), 0
			err := c.UpdateMany(t.Context(), [][]byte{a, b}, func(items []*client.Item) ([]client.TxnWrite, error) {
				calls++
				if calls == 1 { // changing a key that is only read makes the attempt lose
					mustTxn(t, c, txnPuts("b", "1")...)
					return []client.TxnWrite{{Key: a}}, nil
				}
				require.True(t, items[1].Found())
				return test.writes, test.err
			}, client.TxnOptions{})
			require.ErrorIs(t, err, test.want)
			require.Equal(t, 2, calls)
			began := time.Now()
			require.Equal(t, []string{"-", "1"}, snapshot(t, c, "a", "b"))
			require.Less(t, time.Since(began), 2*simulatedFsync, "simulated time spent waiting for the keys")
		})
	}
}
