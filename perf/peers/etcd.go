package peers

import (
	"bytes"
	"context"
	"errors"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/cambiumdb/cambium/perf/internal/loadgen"
)

// Targets returns the third-party servers that "kvbench cluster" can measure.
func Targets() loadgen.Targets {
	return loadgen.Targets{loadgen.Etcd: openEtcd, loadgen.NATS: openNATS, loadgen.Redis: openRedis}
}

// connectTimeout limits how long a client waits for the servers to form a cluster.
const connectTimeout = 30 * time.Second

// etcd is a client that balances requests across all members. Its gets are linearizable.
type etcd struct {
	client  *clientv3.Client
	timeout time.Duration
	hot     []*keyState // each client's last view of the contended key; nil if unknown
}

// keyState is the value and revision of a key as last seen by a client.
type keyState struct {
	value    []byte
	revision int64 // revision of the last change; 0 if the key does not exist
}

func openEtcd(ctx context.Context, job loadgen.Job) (loadgen.Target, error) {
	c, err := clientv3.New(clientv3.Config{Endpoints: job.Endpoints, DialTimeout: connectTimeout, Logger: zap.NewNop()})
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	if _, err := c.Get(ctx, "leader?"); err != nil { // returns once a leader is elected
		return nil, errors.Join(err, c.Close())
	}
	return &etcd{client: c, timeout: job.Timeout, hot: make([]*keyState, job.Clients)}, nil
}

func (e *etcd) Put(ctx context.Context, _ int64, key, value []byte) (int, error) {
	ctx, cancel := context.WithTimeout(ctx, e.timeout)
	defer cancel()
	if _, err := e.client.Put(ctx, string(key), string(value)); err != nil {
		return 0, etcdError(err, true)
	}
	return 1, nil
}

func (e *etcd) Get(ctx context.Context, key []byte, visit func(value []byte)) error {
	ctx, cancel := context.WithTimeout(ctx, e.timeout)
	defer cancel()
	found, err := e.client.Get(ctx, string(key))
	if err != nil {
		return etcdError(err, false)
	}
	for _, kv := range found.Kvs {
		visit(kv.Value)
	}
	return nil
}

// Update implements loadgen.Updater. It uses a transaction that writes the key if its revision is
// unchanged, and otherwise reads it for the next attempt.
func (e *etcd) Update(ctx context.Context, number int, key []byte, change func(old []byte) []byte) (tries int, err error) {
	ctx, cancel := context.WithTimeout(ctx, e.timeout)
	defer cancel()
	at := &e.hot[number]
	if *at == nil {
		found, err := e.client.Get(ctx, string(key))
		if err != nil {
			return 0, etcdError(err, false)
		}
		*at = keyStateOf(found.Kvs)
	}
	for {
		tries++
		value := change((*at).value)
		done, err := e.client.Txn(ctx).If(clientv3.Compare(clientv3.ModRevision(string(key)), "=", (*at).revision)).
			Then(clientv3.OpPut(string(key), string(value))).Else(clientv3.OpGet(string(key))).Commit()
		if err != nil {
			*at = nil
			return tries, etcdError(err, true)
		}
		if done.Succeeded {
			*at = &keyState{bytes.Clone(value), done.Header.Revision}
			return tries, nil
		}
		*at = keyStateOf(done.Responses[0].GetResponseRange().Kvs)
	}
}

// PutPair implements loadgen.Transactor.
func (e *etcd) PutPair(ctx context.Context, keys, values [2][]byte) error {
	ctx, cancel := context.WithTimeout(ctx, e.timeout)
	defer cancel()
	_, err := e.client.Txn(ctx).Then(clientv3.OpPut(string(keys[0]), string(values[0])), clientv3.OpPut(string(keys[1]), string(values[1]))).Commit()
	if err != nil {
		return etcdError(err, true)
	}
	return nil
}

func keyStateOf(list []*mvccpb.KeyValue) *keyState {
	if len(list) == 0 {
		return &keyState{}
	}
	return &keyState{list[0].Value, list[0].ModRevision}
}

func (e *etcd) Close() error { return e.client.Close() }

// etcdError classifies an error. The outcome of a write is unknown unless etcd explicitly rejected
// it.
func etcdError(err error, put bool) error {
	refused := errors.Is(err, rpctypes.ErrNoLeader) || errors.Is(err, rpctypes.ErrTooManyRequests) || errors.Is(err, rpctypes.ErrNoSpace)
	reason := "unavailable"
	if errors.Is(err, context.DeadlineExceeded) || errors.Is(err, rpctypes.ErrTimeout) {
		reason = "timeout"
	}
	return &loadgen.OpError{Unknown: put && !refused, Reason: reason, Err: err}
}
