package engine_test

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

// TestBankTransfersSurviveKills repeatedly kills a process whose writers move money between
// accounts in three column families, while auditors check the total. A writer counts its transfers
// with a merge. The recovered counts must include every acknowledged synced transfer, and each
// balance must be exactly the result of the counted transfers.
func TestBankTransfersSurviveKills(t *testing.T) {
	if dir := os.Getenv(killDir); dir != "" {
		n, err := strconv.Atoi(os.Getenv(killCase))
		require.NoError(t, err)
		bankChild(dir, n)
		return
	}
	dir, rng := t.TempDir(), rand.New(rand.NewPCG(12, 12))
	var counts [killWriters]uint64
	var want [bankAccounts]int64
	kills := testenv.Size(3, 27, 300)
	for kill := range kills {
		which := kill * 4 % killCases
		acked, started := runAndKill(t, dir, which, time.Duration(10+rng.IntN(100))*time.Millisecond)
		b, err := openBank(dir, which)
		require.NoError(t, err)
		for w := range killWriters {
			n, err := b.transfersOf(w)
			require.NoError(t, err)
			require.GreaterOrEqual(t, n, max(counts[w], acked[w]), "kill %d: writer %d lost a transfer", kill, w)
			require.LessOrEqual(t, n, max(counts[w], started[w]), "kill %d: writer %d has too many transfers", kill, w)
			for ; counts[w] < n; counts[w]++ {
				from, to, amount := nthTransfer(w, counts[w]+1)
				want[from] -= amount
				want[to] += amount
			}
		}
		for account, balance := range want {
			got, err := numberAt(b.branchOf(account).Get, accountKey(account))
			require.NoError(t, err)
			require.Equal(t, balance, got, "kill %d: account %d", kill, account)
		}
		require.NoError(t, b.db.Close())
	}
	require.NoError(t, engine.Check(dir))
	t.Logf("%d kills; transfers by writer: %v", kills, counts)
}

const bankAccounts = 12

// bank holds accounts that start at zero and may be overdrawn.
type bank struct {
	db       *engine.DB
	branches []*engine.Family
	ledger   *engine.Family // the number of each writer's transfers, and recent receipts
}

func openBank(dir string, which int) (*bank, error) {
	opts := killOptions(which)
	opts.Families = map[string]engine.FamilyOptions{
		"north": {}, "south": {Comparator: engine.ReverseBytewise(), Compaction: engine.Tiered},
		"ledger": {MergeOperator: engine.Uint64Add(), MinBlobSize: 700},
	}
	db, err := engine.Open(dir, opts)
	if err != nil {
		return nil, err
	}
	b := &bank{db: db, ledger: existingFamily(db, "ledger")}
	for _, name := range []string{engine.DefaultFamily, "north", "south"} {
		b.branches = append(b.branches, existingFamily(db, name))
	}
	return b, nil
}

func bankChild(dir string, which int) {
	b, err := openBank(dir, which)
	exitOnError(err)
	for _, audit := range []func() error{b.auditSnapshot, b.auditTx} {
		go func() {
			for range time.Tick(time.Millisecond) {
				exitOnError(audit())
			}
		}()
	}
	writeUntilKilled(which, b.transfersOf, func(w int, n uint64, opts *engine.WriteOptions) error {
		return b.db.Update(func(tx *engine.Tx) error {
			tx.SetSync(opts.Sync)
			return b.transfer(tx, w, n)
		})
	})
}

func (b *bank) branchOf(account int) *engine.Family { return b.branches[account%len(b.branches)] }

func accountKey(account int) []byte { return fmt.Appendf(nil, "account-%02d", account) }

// nthTransfer returns transfer n of writer w. The two accounts may be the same.
func nthTransfer(w int, n uint64) (from, to int, amount int64) {
	rng := rand.New(rand.NewPCG(uint64(w), n))
	return rng.IntN(bankAccounts), rng.IntN(bankAccounts), 1 + rng.Int64N(1000)
}

func (b *bank) transfer(tx *engine.Tx, w int, n uint64) error {
	from, to, amount := nthTransfer(w, n)
	return errors.Join(
		addToNumber(tx.In(b.branchOf(from)), accountKey(from), -amount),
		addToNumber(tx.In(b.branchOf(to)), accountKey(to), amount),
		tx.In(b.ledger).Merge(counterKey(w), numberBytes(1)),
		tx.In(b.ledger).Put(trailKey(w, n%killTrail), make([]byte, n*37%1500)),
	)
}

func (b *bank) transfersOf(w int) (uint64, error) {
	n, err := numberAt(b.ledger.Get, counterKey(w))
	return uint64(n), err
}

func (b *bank) auditSnapshot() error {
	s := b.db.NewSnapshot()
	defer s.Close()
	total := int64(0)
	for account := range bankAccounts {
		balance, err := numberAt(s.In(b.branchOf(account)).Get, accountKey(account))
		if err != nil {
			return err
		}
		total += balance
	}
	return checkBankTotal("snapshot", total)
}

// auditTx also writes, so that its range reads are validated.
func (b *bank) auditTx() error {
	return b.db.Update(func(tx *engine.Tx) error {
		balances, total := keyValues{}, int64(0)
		for _, f := range b.branches {
			if err := scanInto(balances, "", tx.In(f).NewIterator(nil)); err != nil {
				return err
			}
		}
		for _, v := range balances {
			total += int64(binary.LittleEndian.Uint64([]byte(v)))
		}
		return errors.Join(checkBankTotal("transaction", total), tx.In(b.ledger).Merge([]byte("audits"), numberBytes(1)))
	})
}

func checkBankTotal(reader string, total int64) error {
	if total != 0 {
		return fmt.Errorf("the balances in a %s add up to %d", reader, total)
	}
	return nil
}

// numberBytes encodes n as Uint64Add does.
func numberBytes(n int64) []byte { return binary.LittleEndian.AppendUint64(nil, uint64(n)) }

// numberAt reads a value that numberBytes has encoded. An absent key counts as 0.
func numberAt(get func(key []byte) ([]byte, error), key []byte) (int64, error) {
	v, err := get(key)
	if errors.Is(err, engine.ErrNotFound) {
		return 0, nil
	}
	if err != nil {
		return 0, err
	}
	return int64(binary.LittleEndian.Uint64(v)), nil
}

func addToNumber(tx *engine.Tx, key []byte, delta int64) error {
	n, err := numberAt(tx.Get, key)
	if err != nil {
		return err
	}
	return tx.Put(key, numberBytes(n+delta))
}
