package clienttest

import (
	"cmp"
	"context"
	"errors"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"iter"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/kvtools/valkeyrie/store"
	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/client"
	"github.com/cambiumdb/cambium/distrib/valkeyriestore"
)

// scenario is a use of the client or the store that TestInterruptions interrupts.
type scenario struct {
	calls   string // the public calls that it covers, and any other words that name it
	prepare func(context.Context, *client.Client) error
	run     func(*trial) error
}

func (s scenario) locks() bool { return strings.Contains(s.calls, "Lock") }

const lockName = "mutex"

var (
	directory, keyA, keyB = []byte("d/"), []byte("d/a"), []byte("d/b")
	twoWrites             = []client.Write{{Key: keyA}, {Key: keyB}}
	longLock              = client.LockOptions{TTL: time.Hour}
)

func errorOf[T any](_ T, err error) error { return err }

func putTwo(ctx context.Context, c *client.Client) error {
	results := c.BatchPut(ctx, twoWrites)
	return cmp.Or(results[0].Err, results[1].Err)
}

// putSoon changes the state of a watch that is waiting by then.
func putSoon(ctx context.Context, c *client.Client) error {
	time.AfterFunc(100*time.Millisecond, func() { _, _ = c.Put(ctx, keyA, nil, client.PutOptions{}) })
	return nil
}

func holdBriefly(ctx context.Context, c *client.Client) error {
	return errorOf(c.PutIfAbsent(ctx, []byte(lockName), nil, client.SwapOptions{TTL: 200 * time.Millisecond}))
}

func createCounter(ctx context.Context, c *client.Client) error {
	return errorOf(c.SplitCounter(keyA).Create(ctx, 1))
}

// take breaks out of a sequence after n elements. It continues after an error, which must be last.
func take[T any](x *trial, n int, sequence iter.Seq2[T, error]) (last error) {
	for _, err := range sequence {
		require.NoError(x.t, last)
		last = err
		x.step()
		n--
		if n == 0 {
			break
		}
	}
	return last
}

// receive reads one event of a store's watch, and leaves the next one unread.
func receive[T any](x *trial, key string, watch func(context.Context, string, *store.ReadOptions) (<-chan T, error)) error {
	events, err := watch(x.ctx, key, nil)
	if err != nil {
		return err
	}
	x.step()
	<-events
	time.Sleep(300 * time.Millisecond)
	x.step()
	if !x.interrupted() {
		x.cancel()
	}
	return nil
}

func (x *trial) lockAndUnlock() error {
	lock, err := x.client.Lock(x.ctx, []byte(lockName), longLock)
	if err != nil {
		return err
	}
	x.step()
	err = lock.Unlock(x.ctx)
	require.Error(x.t, lock.Context().Err())
	require.NotZero(x.t, lock.Token())
	return err
}

func (x *trial) update(level client.Level) error {
	return errorOf(x.client.Update(x.ctx, keyA, func([]distrib.Sibling) ([]byte, error) {
		x.step()
		return nil, nil
	}, client.UpdateOptions{Level: level}))
}

// withStoreLock calls release once it holds a lock of the store.
func (x *trial) withStoreLock(renew chan struct{}, release func(store.Locker) error) error {
	locker, err := x.store.NewLock(x.ctx, lockName, &store.LockOptions{TTL: time.Hour, Value: keyA, DeleteOnUnlock: true, RenewLock: renew})
	require.NoError(x.t, err)
	lost, err := locker.Lock(x.ctx)
	if err != nil {
		return err
	}
	x.step()
	err = release(locker)
	<-lost
	return err
}

var clientScenarios = []scenario{
	{"client.Open Client.Close", nil, func(x *trial) error {
		c, err := client.Open(x.cluster.openArgs(x.ctx, client.Options{}))
		if err == nil {
			c.Close()
		}
		return err
	}},
	{"Client.Members Client.ClusterID Client.Where Client.IsLinearizable Client.ScansWholeCluster", nil, func(x *trial) error {
		owners, _ := x.client.Where(keyA)
		require.Len(x.t, x.client.Members(), len(owners))
		require.NotEmpty(x.t, x.client.ClusterID())
		require.False(x.t, x.client.IsLinearizable(client.Level{}))
		require.True(x.t, x.client.ScansWholeCluster(client.ScanOptions{}))
		return nil
	}},
	{"Client.Cluster Client.ClusterAt Client.ConnTo", nil, func(x *trial) error {
		if cluster, err := x.client.ClusterAt("1"); err == nil {
			_, _ = cluster.Ring(x.ctx, &api.RingRequest{}) // its errors are those of gRPC
		}
		_, _, err := x.client.Cluster(x.ctx)
		return err
	}},
	{"Client.Get", nil, func(x *trial) error { return errorOf(x.client.Get(x.ctx, keyA, client.GetOptions{})) }},
	{"Client.Put", nil, func(x *trial) error { return errorOf(x.client.Put(x.ctx, keyA, nil, client.PutOptions{})) }},
	{"Client.Delete", nil, func(x *trial) error { return errorOf(x.client.Delete(x.ctx, keyA, client.DeleteOptions{})) }},
	{"Client.BatchPut", nil, func(x *trial) error { return putTwo(x.ctx, x.client) }},
	{"Client.BatchGet", nil, func(x *trial) error {
		results := x.client.BatchGet(x.ctx, [][]byte{keyA, keyB}, client.GetOptions{MaxStaleness: time.Second})
		return cmp.Or(results[0].Err, results[1].Err)
	}},
	{"Client.PutIfAbsent Client.CompareAndSwap Client.DeleteIf Client.OpStatus", nil, func(x *trial) error {
		return cmp.Or(
			errorOf(x.client.PutIfAbsent(x.ctx, keyA, keyA, client.SwapOptions{})),
			errorOf(x.client.CompareAndSwap(x.ctx, keyA, client.Expected{Value: keyA}, keyB, client.SwapOptions{})),
			errorOf(x.client.DeleteIf(x.ctx, keyA, client.Expected{Value: keyB}, client.SwapOptions{})),
			errorOf(x.client.OpStatus(x.ctx, keyA, distrib.OpID{1}, distrib.TimestampOf(time.Now()))))
	}},
	{"Client.Update", nil, func(x *trial) error { return x.update(client.Level{}) }},
	{"Client.Update linearizable", nil, func(x *trial) error { return x.update(client.Level{Consistency: client.Linearizable}) }},
	{"Client.Txn Client.TxnStatus", nil, func(x *trial) error {
		items := []client.TxnItem{{Key: keyA, Value: keyA}, {Key: keyB, Delete: true}}
		return cmp.Or(
			errorOf(x.client.Txn(x.ctx, items, client.TxnOptions{})),
			errorOf(x.client.TxnStatus(x.ctx, items, distrib.OpID{1}, distrib.TimestampOf(time.Now()))))
	}},
	{"Client.UpdateMany", nil, func(x *trial) error {
		return x.client.UpdateMany(x.ctx, [][]byte{keyA, keyB}, func([]*client.Item) ([]client.TxnWrite, error) {
			x.step()
			return []client.TxnWrite{{Key: keyA}}, nil
		}, client.TxnOptions{})
	}},
	{"Client.Scan", putTwo, func(x *trial) error {
		var stop error
		err := x.client.Scan(x.ctx, client.ScanOptions{}, func(*client.Item) error {
			require.NoError(x.t, stop)
			x.step()
			stop = errors.New("stop")
			return stop
		})
		if stop == nil {
			return err
		}
		require.Same(x.t, stop, err)
		return nil
	}},
	{"Client.All", putTwo, func(x *trial) error { return take(x, 10, x.client.All(x.ctx, client.ScanOptions{Prefix: directory})) }},
	{"Client.All with break", putTwo, func(x *trial) error { return take(x, 1, x.client.All(x.ctx, client.ScanOptions{})) }},
	{"Client.Watch", putSoon, func(x *trial) error { return take(x, 2, x.client.Watch(x.ctx, keyA, client.WatchOptions{})) }},
	{"Client.WatchPrefix", putSoon, func(x *trial) error { return take(x, 2, x.client.WatchPrefix(x.ctx, directory, client.WatchOptions{})) }},
	{"Client.Watch with OnRetry", putSoon, func(x *trial) error {
		x.refuseWatches.Store(true)
		return take(x, 2, x.client.Watch(x.ctx, keyA, client.WatchOptions{OnRetry: func(error) { x.step() }}))
	}},
	{"Client.Lock Lock.Unlock Lock.Context Lock.Token", nil, (*trial).lockAndUnlock},
	{"Client.Lock that waits", holdBriefly, (*trial).lockAndUnlock},
	{"Client.SplitCounter SplitCounter.Create", nil, func(x *trial) error { return createCounter(x.ctx, x.client) }},
	{"SplitCounter.Add SplitCounter.Value SplitCounter.Delete", createCounter, func(x *trial) error {
		counter := x.client.SplitCounter(keyA)
		return cmp.Or(counter.Add(x.ctx, 1), errorOf(counter.Value(x.ctx)), counter.Delete(x.ctx))
	}},
	{"SplitCounter.Retry", createCounter, func(x *trial) error {
		return x.client.SplitCounter(keyA).Retry(x.ctx, 1, &client.Error{Key: []byte("d/a#0"), OpID: distrib.OpID{1}, Since: distrib.TimestampOf(time.Now())})
	}},
}

var storeScenarios = []scenario{
	{"Store.Close valkeyriestore.Open", nil, func(x *trial) error {
		kv, err := valkeyriestore.Open(x.cluster.openArgs(x.ctx, client.Options{Namespace: orderedNamespace}))
		if err != nil {
			return err
		}
		return cmp.Or(kv.Put(x.ctx, "d/a", nil, &store.WriteOptions{TTL: time.Hour, KeepAlive: true}), kv.Close())
	}},
	{"Store.Put Store.Exists Store.Delete", nil, func(x *trial) error {
		return cmp.Or(x.store.Put(x.ctx, "d/a", nil, nil), errorOf(x.store.Exists(x.ctx, "d/a", nil)), x.store.Delete(x.ctx, "d/a"))
	}},
	{"Store.Get Store.AtomicPut Store.AtomicDelete", putTwo, func(x *trial) error {
		pair, err := x.store.Get(x.ctx, "d/a", nil)
		if err == nil {
			_, pair, err = x.store.AtomicPut(x.ctx, "d/a", nil, pair, nil)
		}
		return cmp.Or(err, errorOf(x.store.AtomicDelete(x.ctx, "d/a", pair)))
	}},
	{"Store.List", putTwo, func(x *trial) error { return errorOf(x.store.List(x.ctx, "d", nil)) }},
	{"Store.DeleteTree", putTwo, func(x *trial) error { return x.store.DeleteTree(x.ctx, "d") }},
	{"Store.Watch", putSoon, func(x *trial) error { return receive(x, "d/a", x.store.Watch) }},
	{"Store.WatchTree", putSoon, func(x *trial) error { return receive(x, "d", x.store.WatchTree) }},
	{"Store.NewLock Locker.Lock Locker.Unlock", nil, func(x *trial) error {
		return x.withStoreLock(nil, func(l store.Locker) error { return l.Unlock(x.ctx) })
	}},
	{"Store.NewLock with RenewLock", nil, func(x *trial) error {
		renew := make(chan struct{})
		return x.withStoreLock(renew, func(store.Locker) error {
			close(renew)
			return nil
		})
	}},
}

func TestEveryCallHasScenario(t *testing.T) {
	var covered []string
	for _, s := range append(clientScenarios, storeScenarios...) {
		covered = append(covered, strings.Fields(s.calls)...)
	}
	calls := append(callsWithContext(t, distribDir+"/client"), callsWithContext(t, distribDir+"/valkeyriestore")...)
	for _, handle := range []any{new(client.Client), new(client.Lock), new(client.SplitCounter), new(store.Store), new(store.Locker)} {
		pointer := reflect.TypeOf(handle)
		for _, methods := range []reflect.Type{pointer, pointer.Elem()} {
			for m := range methods.Methods() {
				calls = append(calls, pointer.Elem().Name()+"."+m.Name)
			}
		}
	}
	require.Subset(t, covered, calls, "add a scenario for the new call")
}

// callsWithContext returns the public functions and methods in dir that take a context.
func callsWithContext(t *testing.T, dir string) (calls []string) {
	names, err := filepath.Glob(dir + "/*.go")
	require.NoError(t, err)
	require.NotEmpty(t, names)
	for _, name := range names {
		file, err := parser.ParseFile(token.NewFileSet(), name, nil, parser.SkipObjectResolution)
		require.NoError(t, err)
		for _, decl := range file.Decls {
			f, ok := decl.(*ast.FuncDecl)
			if !ok || !f.Name.IsExported() || !strings.Contains(types.ExprString(f.Type), "context.Context") || strings.HasSuffix(name, "_test.go") {
				continue
			}
			if f.Recv == nil {
				calls = append(calls, file.Name.Name+"."+f.Name.Name)
			} else if receiver := strings.TrimPrefix(types.ExprString(f.Recv.List[0].Type), "*"); token.IsExported(receiver) {
				calls = append(calls, receiver+"."+f.Name.Name)
			}
		}
	}
	return calls
}
