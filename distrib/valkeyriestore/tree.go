package valkeyriestore

import (
	"bytes"
	"context"
	"iter"
	"slices"

	"github.com/kvtools/valkeyrie/store"

	"github.com/cambiumdb/cambium/distrib/client"
)

// prefixOf returns the prefix of the keys in a directory. It is empty for the root.
func prefixOf(directory string) []byte {
	if prefix := normalize(directory); len(prefix) > 0 {
		return append(prefix, '/')
	}
	return nil
}

// children returns the keys below a directory, in order. repair is as in client.ScanOptions.
func (s *kv) children(ctx context.Context, directory string, repair bool) (items []*client.Item, err error) {
	for item, err := range s.client.All(ctx, client.ScanOptions{Prefix: prefixOf(directory), Repair: repair}) {
		if err != nil {
			return nil, err
		}
		if !bytes.HasPrefix(item.Key, []byte(lockPrefix)) {
			items = append(items, item)
		}
	}
	// The root spans partitions, which arrive in the order of their hashes.
	slices.SortFunc(items, func(a, b *client.Item) int { return bytes.Compare(a.Key, b.Key) })
	return items, nil
}

// List implements store.Store. Listing the root reads the whole cluster.
func (s *kv) List(ctx context.Context, directory string, _ *store.ReadOptions) ([]*store.KVPair, error) {
	items, err := s.children(ctx, directory, false)
	if err == nil && len(items) == 0 && prefixOf(directory) != nil {
		_, err = s.Get(ctx, directory, nil) // an empty directory exists if it has a key of its own
	}
	if err != nil {
		return nil, err
	}
	return pairsOf(items)
}

// DeleteTree implements store.Store. It reads all keys before it deletes the first, and keeps those
// that have been written since. A write that changes only the length of a TTL does not count.
func (s *kv) DeleteTree(ctx context.Context, directory string) error {
	items, err := s.children(ctx, directory, true)
	if err == nil && prefixOf(directory) != nil {
		var own *client.Item
		if own, err = s.read(ctx, directory); err == nil && own.Found() {
			items = append(items, own)
		}
	}
	for i := 0; err == nil && i < len(items); i++ {
		err = s.deleteUnchanged(ctx, items[i])
	}
	return err
}

// deleteUnchanged deletes the key of item, unless a write has changed more than its expiry time.
// Otherwise the renewals of keepAlive would protect the key.
func (s *kv) deleteUnchanged(ctx context.Context, item *client.Item) error {
	swap, err := s.client.DeleteIf(ctx, item.Key, client.Expected{Context: item.Context}, client.SwapOptions{})
	for err == nil && !swap.Swapped && isRenewal(item, swap.Current) {
		swap, err = s.client.DeleteIf(ctx, item.Key, client.Expected{Context: swap.Current.Context}, client.SwapOptions{})
	}
	return err
}

func isRenewal(before, after *client.Item) bool {
	a, b := before.Live(), after.Live()
	return len(a) == 1 && len(b) == 1 && a[0].Expires != 0 && b[0].Expires != 0 && a[0].Type == b[0].Type && bytes.Equal(a[0].Data, b[0].Data)
}

// Watch implements store.Store. A key without a value is sent with a nil Value and LastIndex 0.
func (s *kv) Watch(ctx context.Context, key string, _ *store.ReadOptions) (<-chan *store.KVPair, error) {
	return forward(ctx, s.ctx, s.client.Watch(ctx, normalize(key), client.WatchOptions{Level: linearizable}), func(item *client.Item) (*store.KVPair, error) {
		if !item.Found() {
			return &store.KVPair{Key: string(item.Key)}, nil
		}
		return pairOf(item)
	})
}

// WatchTree implements store.Store. The directory must not be the root, and the channel is closed
// once it has more than distrib.MaxWatchKeys keys.
func (s *kv) WatchTree(ctx context.Context, directory string, _ *store.ReadOptions) (<-chan []*store.KVPair, error) {
	return forward(ctx, s.ctx, s.client.WatchPrefix(ctx, prefixOf(directory), client.WatchOptions{}), pairsOf)
}

// forward sends the converted states of a watch to a channel, until a context ends or the watch
// fails. It blocks until the first state has been read, and returns an error if that read fails.
// ctx belongs to the caller, and storeCtx ends when the store is closed.
func forward[S, E any](ctx, storeCtx context.Context, states iter.Seq2[S, error], convert func(S) (E, error)) (<-chan E, error) {
	events, started := make(chan E), make(chan error, 1)
	go func() {
		defer close(events)
		first := true
		for state, err := range states {
			var event E
			if err == nil {
				event, err = convert(state)
			}
			if first {
				first = false
				started <- err
			}
			if err != nil {
				return
			}
			select {
			case events <- event:
			case <-ctx.Done():
				return
			case <-storeCtx.Done():
				return
			}
		}
	}()
	if err := <-started; err != nil {
		return nil, err
	}
	return events, nil
}
