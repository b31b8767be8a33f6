package backup

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"

	"github.com/cambiumdb/cambium/distrib/api"
)

// inspect reads the backup before the import. It verifies the chunks, checks the selected keys and
// counts them in r.keys. If the backup is damaged and the options accept that, it returns the loss.
func (r *restoration) inspect(ctx context.Context, state *api.BeginRestoreResponse) (loss *Loss, err error) {
	selection := r.opts.Selection
	var unread []int
	for i, s := range r.manifest.Shards {
		// A resumed restore has been verified before, but counting a selection needs the chunks.
		verified := slices.Contains(state.Shards, uint32(i)) || (state.Resumed && !r.opts.AcceptLoss)
		if verified && selection.IsZero() {
			r.keys[i] = r.selector.listedKeys(s)
		} else {
			unread = append(unread, i)
		}
	}
	var damage [shardCount]error
	err = r.forShards(ctx, "verify", unread, func(ctx context.Context, i int, meter *progressMeter) error {
		err := r.inspectShard(ctx, i, meter)
		if errors.Is(err, ErrDamaged) {
			damage[i], err = err, nil
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	if damaged := slices.DeleteFunc(unread, func(i int) bool { return damage[i] == nil }); len(damaged) > 0 {
		if loss, err = r.inspectDamaged(ctx, damaged, damage[damaged[0]]); err != nil {
			return nil, err
		}
	}
	if !selection.IsZero() && r.totalKeys() == 0 {
		return nil, fmt.Errorf("%w: %s", ErrSelection, describeNoMatch(selection, loss != nil))
	}
	if state.Resumed { // an unknown part of the data is already on disk
		return loss, nil
	}
	return loss, r.checkSpace(ctx)
}

func describeNoMatch(s Selection, damaged bool) string {
	text := "the backup has no key"
	if damaged {
		text = "the backup has no intact key"
	}
	if len(s.Prefix) > 0 {
		text += fmt.Sprintf(" with the prefix %.80q", s.Prefix)
	}
	if s.Namespace == "" {
		return text + " outside any namespace (--namespace selects one)"
	}
	return text + " in namespace " + s.Namespace
}

// inspectDamaged marks the damaged chunks of the given shards, and inspects the shards again
// without them. problem is the first damage that was found.
func (r *restoration) inspectDamaged(ctx context.Context, shards []int, problem error) (*Loss, error) {
	m := r.manifest
	if _, err := (manifestRef{m.ID, true}).load(ctx, r.store, r.opts.Keyring); errors.Is(err, fs.ErrNotExist) {
		return nil, errDeleted
	}
	var chunks []chunk
	for _, i := range shards {
		chunks = append(chunks, slices.Concat(m.Shards[i].Layers...)...)
	}
	v := newVerifier(r.store)
	if _, err := v.check(ctx, chunks, func(float64, int64) {}); err != nil {
		return nil, err
	}
	v.markDamage(ctx, r.opts.Warn)
	if !r.opts.AcceptLoss {
		return nil, fmt.Errorf("%w; --accept-loss restores the intact keys", problem)
	}
	r.damaged = v.damagedChunks()
	loss, err := measureLoss(ctx, r.store, m, r.damaged)
	if err != nil {
		return nil, err
	}
	if loss.Keys > 0 && loss.Keys == m.Keys {
		return nil, fmt.Errorf("%w, and no key is intact", problem)
	}
	return loss, r.forShards(ctx, "salvage", shards, r.inspectShard)
}

// inspectShard reads shard i, checks its selected keys and counts them.
func (r *restoration) inspectShard(ctx context.Context, i int, meter *progressMeter) error {
	const keysPerReport = 256
	var read tally
	var size sizeEstimate
	r.keys[i] = 0
	err := r.scanShard(ctx, i, func(e entry) error {
		read.add(e)
		if read.keys%keysPerReport == 0 {
			meter.set(i, read, e.shardOffset())
		}
		namespace, key, ok := r.selector.target(e.Key)
		if !ok {
			return nil
		}
		r.keys[i]++
		size.add(key, e.Siblings)
		if name, ok := r.selector.cutsSplitKey(key, e.Siblings); ok {
			r.splitWarning.Do(func() {
				r.opts.Warn(fmt.Sprintf("the prefix selects shards of the split counter %q but not that key, so it will be absent; "+
					"use its name as the prefix to restore it", name))
			})
		}
		return checkKeyLength(namespace, key)
	})
	r.bytes[i] = size.bytes()
	meter.set(i, read, shardTokens)
	return err
}
