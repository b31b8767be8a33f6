package chaos

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/node/internal/testing/check"
)

// tellerAccounts are the accounts that all tellers share. Their balances add up to 0.
var tellerAccounts = []string{"account0", "account1", "account2", "account3", "account4"}

// teller transfers amounts for the whole run. Unlike a bank, it counts its transfers in one key, so
// its data does not grow.
type teller struct {
	counter     string
	least, most int // the bounds of the counter's value
}

// step checks a snapshot, and then makes a transfer.
func (t *teller) step(s txnStore, random *rand.Rand) error {
	values, err := s.snapshot(slices.Concat(tellerAccounts, []string{t.counter}))
	if err != nil {
		return err
	}
	if err := t.observe(values[:len(tellerAccounts)], numberOf(values[len(tellerAccounts)])); err != nil {
		return err
	}
	pair := random.Perm(len(tellerAccounts))
	switch s.transfer(tellerAccounts[pair[0]], tellerAccounts[pair[1]], t.counter, 1+random.IntN(1000)) {
	case check.OK:
		t.least++
		t.most++
		return nil
	case check.Unknown:
		t.most++
		return errors.New("the outcome of a transfer is unknown")
	}
	return errors.New("a transfer has failed")
}

// observe returns a violation unless the balances and the count are a possible snapshot.
func (t *teller) observe(balances []string, count int) error {
	if sum := sumOf(balances); sum != 0 {
		return fmt.Errorf("%w: the balances %q add up to %d", errViolation, balances, sum)
	}
	if count < t.least || count > t.most {
		return fmt.Errorf("%w: %s counts %d transfers, want %d to %d", errViolation, t.counter, count, t.least, t.most)
	}
	t.least = count
	return nil
}

func TestTellerChecksSnapshots(t *testing.T) {
	tl := teller{least: 2, most: 3}
	require.ErrorIs(t, tl.observe([]string{"5", ""}, 2), errViolation, "half of a transfer")
	require.ErrorIs(t, tl.observe(nil, 1), errViolation, "a lost transfer")
	require.ErrorIs(t, tl.observe(nil, 4), errViolation, "a repeated transfer")
	require.NoError(t, tl.observe([]string{"5", "-5"}, 3))
	require.ErrorIs(t, tl.observe(nil, 2), errViolation, "a transfer that was visible before")
}
