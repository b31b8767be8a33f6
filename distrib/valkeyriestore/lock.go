package valkeyriestore

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/kvtools/valkeyrie/store"

	"github.com/cambiumdb/cambium/distrib/client"
)

// lockPrefix starts the keys of locks. A lock has a key of its own, because valkeyrie can lock a
// key that has a value.
const lockPrefix = "\x00lock:"

const defaultLockTTL = 20 * time.Second

// locker implements store.Locker.
type locker struct {
	store *kv
	key   []byte
	opts  store.LockOptions
	held  atomic.Pointer[hold]
}

// hold is one acquisition of a lock. Its goroutine writes the value, waits for a reason to release
// the lock, and releases it. No caller's context interrupts these writes, because an abandoned
// write could replace the value of the next holder.
type hold struct {
	lock     *client.Lock
	stored   chan error    // receives the result of writing the value
	unlock   chan struct{} // closed to ask for the release
	released chan error    // receives the result of the release
}

// NewLock implements store.Store. Closing RenewLock releases the lock.
func (s *kv) NewLock(_ context.Context, key string, o *store.LockOptions) (store.Locker, error) {
	l := &locker{store: s, key: normalize(key), opts: *cmp.Or(o, &store.LockOptions{})}
	l.opts.TTL = cmp.Or(l.opts.TTL, defaultLockTTL)
	return l, nil
}

// Lock implements store.Locker. The channel is closed once the lock may be lost.
func (l *locker) Lock(ctx context.Context) (<-chan struct{}, error) {
	lock, err := l.store.client.Lock(ctx, append([]byte(lockPrefix), l.key...), client.LockOptions{TTL: l.opts.TTL})
	if err != nil {
		return nil, err
	}
	h := &hold{lock: lock, stored: make(chan error, 1), unlock: make(chan struct{}), released: make(chan error, 1)}
	go l.run(h, bytes.Clone(l.opts.Value))
	if l.opts.Value != nil {
		if err := await(ctx, h.stored); err != nil {
			close(h.unlock)
			return nil, fmt.Errorf("lock %q: %w", l.key, err)
		}
	}
	l.held.Store(h)
	return lock.Context().Done(), nil
}

func (l *locker) run(h *hold, value []byte) {
	ctx := h.lock.Context()
	var expiry *store.WriteOptions
	if l.opts.DeleteOnUnlock {
		expiry = &store.WriteOptions{TTL: l.opts.TTL, KeepAlive: true}
	}
	var err error
	if value != nil {
		err = l.store.put(ctx, ctx, l.key, value, expiry)
		h.stored <- err
	}
	select {
	case <-h.unlock:
	case <-l.opts.RenewLock:
	case <-ctx.Done():
	}
	if err == nil && l.opts.DeleteOnUnlock {
		err = l.store.Delete(ctx, string(l.key))
	}
	h.released <- cmp.Or(h.lock.Unlock(ctx), err)
}

// Unlock implements store.Locker. As in client.Lock.Unlock, ctx limits only the wait, and is
// ignored if it has already ended.
func (l *locker) Unlock(ctx context.Context) error {
	h := l.held.Swap(nil)
	if h == nil {
		return errors.New("unlock: the lock is not held")
	}
	close(h.unlock)
	if ctx.Err() != nil {
		return <-h.released
	}
	return await(ctx, h.released)
}

func await(ctx context.Context, result <-chan error) error {
	select {
	case err := <-result:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}
