package chaos

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cambiumdb/cambium/distrib/client"
	"github.com/cambiumdb/cambium/distrib/node/internal/testing/check"
)

// txnStore runs transactions over one protocol. An absent key has the value "".
type txnStore interface {
	// snapshot reads the keys at one moment.
	snapshot(keys []string) ([]string, error)
	// update calls change with the values of the keys, and writes its results that are not "". It
	// may call change several times, and only the last call counts.
	update(keys []string, change func(values []string) []string) check.Outcome
	// transfer is like transferByUpdate.
	transfer(from, to, receipt string, amount int) check.Outcome
}

// grpcStore is a txnStore. It resolves unknown outcomes with TxnStatus.
type grpcStore struct {
	client *client.Client
	// Faults rarely leave an outcome unknown, so one in cancelEvery commits is cancelled.
	commits, resolved atomic.Int64
	unsupported       atomic.Bool // the latest snapshot has found a cluster without transactions
}

const (
	cancelEvery = 10
	txnTimeout  = 10 * time.Second
)

func (s *grpcStore) snapshot(keys []string) ([]string, error) {
	items := make([]client.TxnItem, len(keys))
	for i, key := range keys {
		items[i].Key = []byte(key)
	}
	result, err := s.client.Txn(context.Background(), items, client.TxnOptions{})
	s.unsupported.Store(errors.Is(err, client.ErrUpgradeRequired))
	if err != nil {
		return nil, err
	}
	values := make([]string, len(keys))
	for i := range values {
		values[i] = textOf(result.Items[i].Current)
	}
	return values, nil
}

// textOf returns the value of a key. Siblings give an error message, which fails the checks.
func textOf(item *client.Item) string {
	value, err := item.Value()
	if err != nil && item.Found() {
		return err.Error()
	}
	return string(value)
}

func (s *grpcStore) update(keys []string, change func([]string) []string) check.Outcome {
	ctx, cancel := context.WithTimeout(context.Background(), txnTimeout)
	defer cancel()
	var names [][]byte
	for _, key := range keys {
		names = append(names, []byte(key))
	}
	err := s.client.UpdateMany(ctx, names, func(items []*client.Item) (writes []client.TxnWrite, _ error) {
		values := make([]string, len(items))
		for i, item := range items {
			values[i] = textOf(item)
		}
		for i, value := range change(values) {
			if value != "" {
				writes = append(writes, client.TxnWrite{Key: names[i], Value: []byte(value)})
			}
		}
		if n := s.commits.Add(1); n%cancelEvery == 0 {
			time.AfterFunc(minCancelDelay<<(n/cancelEvery%(2*cancelDelaySteps)), cancel)
		}
		return writes, nil
	}, client.TxnOptions{})
	if failed, ok := errors.AsType[*client.Error](err); ok && failed.Outcome == client.Unknown {
		return s.status(failed)
	}
	return outcomeOf(err)
}

func (s *grpcStore) status(unknown *client.Error) check.Outcome {
	for range statusAttempts {
		switch status, err := s.client.TxnStatus(context.Background(), unknown.Items, unknown.OpID, unknown.Since); {
		case err != nil:
		case status == client.Committed:
			s.resolved.Add(1)
			return check.OK
		case status == client.Aborted:
			return check.Failed
		default:
			return check.Unknown
		}
	}
	return check.Unknown
}

func (s *grpcStore) transfer(from, to, receipt string, amount int) check.Outcome {
	return transferByUpdate(s, from, to, receipt, amount)
}

// transferByUpdate moves an amount between two accounts, and increments the key receipt.
func transferByUpdate(s txnStore, from, to, receipt string, amount int) check.Outcome {
	return s.update([]string{from, to, receipt}, func(values []string) []string {
		return []string{strconv.Itoa(numberOf(values[0]) - amount), strconv.Itoa(numberOf(values[1]) + amount), strconv.Itoa(numberOf(values[2]) + 1)}
	})
}

// numberOf returns 0 for an absent key. An invalid value gives a number that fails the checks.
func numberOf(value string) int {
	n, err := strconv.Atoi(value)
	if err != nil && value != "" {
		return 1 << 30
	}
	return n
}

func sumOf(values []string) (sum int) {
	for _, value := range values {
		sum += numberOf(value)
	}
	return sum
}

// txnLog holds the results that all workloads of transactions have.
type txnLog struct {
	name               string // also the prefix of the keys
	commits, snapshots atomic.Int64
	issued             atomic.Int64 // numbers the transactions

	mu         sync.Mutex // guards violations, and the fields of the workload that embeds the log
	violations []check.Violation
}

// violate records a violation, unless there are many already. The caller must hold l.mu.
func (l *txnLog) violate(format string, args ...any) {
	if len(l.violations) < 10 {
		l.violations = append(l.violations, check.Violation{Key: l.name, Message: fmt.Sprintf(format, args...)})
	}
}

func (l *txnLog) keys(suffixes ...string) (keys []string) {
	for _, suffix := range suffixes {
		keys = append(keys, l.name+"-"+suffix)
	}
	return keys
}

// progress returns a condition for poll: that n more transactions and n more snapshots succeed.
func (l *txnLog) progress(n int64) func(context.Context) []string {
	commits, snapshots := l.commits.Load()+n, l.snapshots.Load()+n
	return func(context.Context) []string {
		if l.commits.Load() < commits || l.snapshots.Load() < snapshots {
			return []string{fmt.Sprintf("%s has %d of %d commits, and %d of %d snapshots", l.name, l.commits.Load(), commits, l.snapshots.Load(), snapshots)}
		}
		return nil
	}
}

// finalSnapshot repeats a read after the faults have been healed.
func finalSnapshot(read func([]string) ([]string, error), keys []string) (values []string, err error) {
	for range finalReadAttempts {
		if values, err = read(keys); err == nil {
			return values, nil
		}
	}
	return nil, fmt.Errorf("read the final state of %s: %w", keys[0], err)
}

const numAccounts = 5

// bank transfers amounts between accounts, whose balances start at 0. They must add up to 0 in
// every snapshot, and must finally reflect exactly the transfers that were applied.
type bank struct {
	txnLog
	balances [numAccounts]int // after the transfers that are known to be applied
	unknown  []transfer
}

type transfer struct {
	from, to, amount int
	receipt          string // the key that the transfer creates, which tells whether it was applied
}

func (t transfer) applyTo(balances *[numAccounts]int) {
	balances[t.from] -= t.amount
	balances[t.to] += t.amount
}

func (b *bank) accounts() []string { return b.keys("0", "1", "2", "3", "4") }

func (b *bank) receipt(n int64) string { return fmt.Sprint(b.name, "-receipt", n) }

// step takes a snapshot, and then makes a transfer.
func (b *bank) step(s txnStore, random *rand.Rand) {
	accounts := b.accounts()
	values, err := s.snapshot(accounts)
	if err != nil {
		return
	}
	b.snapshots.Add(1)
	pair := random.Perm(numAccounts)
	t := transfer{pair[0], pair[1], 1 + random.IntN(1000), b.receipt(b.issued.Add(1))}
	outcome := s.transfer(accounts[t.from], accounts[t.to], t.receipt, t.amount)

	b.mu.Lock()
	defer b.mu.Unlock()
	if sum := sumOf(values); sum != 0 {
		b.violate("the balances %q add up to %d", values, sum)
	}
	switch outcome {
	case check.OK:
		b.commits.Add(1)
		t.applyTo(&b.balances)
	case check.Unknown:
		b.unknown = append(b.unknown, t)
	}
}

// verify checks the final balances. The clients must have stopped.
func (b *bank) verify(s txnStore) error {
	keys := b.accounts()
	for _, t := range b.unknown {
		keys = append(keys, t.receipt)
	}
	values, err := finalSnapshot(s.snapshot, keys)
	if err != nil {
		return err
	}
	want := b.balances
	for i, t := range b.unknown {
		if values[numAccounts+i] != "" {
			t.applyTo(&want)
		}
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if !slices.EqualFunc(values[:numAccounts], want[:], func(value string, n int) bool { return numberOf(value) == n }) {
		b.violate("the final balances are %q, but the applied transfers give %d", values[:numAccounts], want)
	}
	return nil
}

// startTransfers adds two clients that transfer between accounts.
func (l *load) startTransfers(ctx context.Context, o Options) {
	l.bank, l.txnStore = &bank{name: o.KeyPrefix + "account"}, &grpcStore{client: l.clients[0].client}
	for i := range uint64(2) {
		random := rand.New(rand.NewPCG(o.Seed, i))
		l.wg.Go(func() {
			for ; ctx.Err() == nil; time.Sleep(o.ThinkTime) {
				l.bank.step(l.txnStore, random)
			}
		})
	}
}

// verifyTransfers checks the load's transfers, unless the cluster has never supported them.
func (r *run) verifyTransfers() error {
	b := r.load.bank
	if b == nil {
		return nil
	}
	err := b.verify(r.load.txnStore)
	if errors.Is(err, client.ErrUpgradeRequired) && b.snapshots.Load() == 0 {
		return nil
	}
	r.report.Transfers = int(b.commits.Load())
	r.report.Violations = append(r.report.Violations, b.violations...)
	return err
}
