package client

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
)

// maxSetShardBytes limits the payload of a set's shard, which every change rewrites.
const maxSetShardBytes = 1 << 20

// SplitSet is a set of byte strings that is spread over the keys KEY#0, KEY#1 and so on, its
// shards. The hash of a member selects its shard, and a shard holds up to 1 MiB. KEY itself stores
// the number of shards. Do not put or delete any of these keys directly.
//
// Add, Remove and Contains are linearizable, and can be repeated after any error. Options.Timeout
// applies to each of their requests. A SplitSet is safe for concurrent use. Keep it for as long as
// the set is in use, because it caches the number of shards. docs/cluster/split-keys.md has the
// guarantees.
type SplitSet struct{ split *splitKey }

// SplitSet returns the set with the given key, which has the same restrictions as that of a
// SplitCounter. It sends no request, and the set need not exist.
func (c *Client) SplitSet(key []byte) *SplitSet { return &SplitSet{c.newSplitKey(kindSet, key)} }

// Create creates the set with 1 to 1024 shards, unless it exists, and returns its number of shards.
// That number is fixed, so the error matches ErrInvalid if the set exists with fewer shards.
func (s *SplitSet) Create(ctx context.Context, shards int) (int, error) {
	shards, err := s.split.create(ctx, shards)
	return shards, s.split.describe("create", err)
}

// Add adds a member and reports whether it is new. It creates the set with 16 shards if it does not
// exist. The error matches ErrTooLarge if the member's shard is full.
func (s *SplitSet) Add(ctx context.Context, member []byte) (added bool, err error) {
	added, err = s.change(ctx, member, true)
	return added, s.split.describe("add", err)
}

// Remove removes a member and reports whether the set had it. The set continues to exist when its
// last member is removed.
func (s *SplitSet) Remove(ctx context.Context, member []byte) (removed bool, err error) {
	removed, err = s.change(ctx, member, false)
	return removed, s.split.describe("remove", err)
}

var errUnchanged = errors.New("the shard needs no change")

// change adds or removes a member, and reports whether that changed the set.
func (s *SplitSet) change(ctx context.Context, member []byte, add bool) (changed bool, err error) {
	err = s.split.withLayout(ctx, add, func(l layout) error {
		return s.split.update(ctx, l, shardOfMember(member, l), func(key, payload []byte) ([]byte, error) {
			members, err := decodeMembers(key, payload)
			if err != nil {
				return nil, err
			}
			i, found := slices.BinarySearchFunc(members, member, bytes.Compare)
			switch {
			case found == add:
				return nil, errUnchanged
			case found:
				return encodeMembers(slices.Delete(members, i, i+1)), nil
			}
			if payload = encodeMembers(slices.Insert(members, i, member)); len(payload) > maxSetShardBytes {
				return nil, &Error{Key: key, Outcome: Failed, Reason: api.ReasonTooLarge, Message: fmt.Sprintf(
					"shard %q would have %d bytes, the limit is %d; remove members, or create a set with more than %d shards",
					key, len(payload), maxSetShardBytes, l.shards)}
			}
			return payload, nil
		})
	})
	if errors.Is(err, errUnchanged) || errors.Is(err, ErrNotFound) {
		return false, nil
	}
	return err == nil, err
}

func shardOfMember(member []byte, l layout) int {
	return int(ring.TokenOf(member).Hi % uint64(l.shards))
}

// Contains reports whether the set has a member. It returns false if the set does not exist.
func (s *SplitSet) Contains(ctx context.Context, member []byte) (found bool, err error) {
	err = s.split.withLayout(ctx, false, func(l layout) error {
		item, err := s.split.client.Get(ctx, s.split.shardKey(shardOfMember(member, l)), GetOptions{Level: linearizableLevel})
		if err != nil {
			return err
		}
		payload, err := s.split.payload(ctx, l, item)
		if err != nil {
			return err
		}
		members, err := decodeMembers(item.Key, payload)
		_, found = slices.BinarySearchFunc(members, member, bytes.Compare)
		return err
	})
	if errors.Is(err, ErrNotFound) {
		return false, nil
	}
	return found, s.split.describe("contains", err)
}

// Members returns all members in sorted order. It reflects every change that was acknowledged
// before the call. It is not a snapshot, so it may reflect any subset of the concurrent changes.
//
// Members fails if a shard is unavailable. The error wraps ErrNotFound if the set does not exist.
func (s *SplitSet) Members(ctx context.Context) ([][]byte, error) {
	var all [][]byte
	err := s.split.readAll(ctx, func(key, payload []byte) error {
		members, err := decodeMembers(key, payload)
		all = append(all, members...)
		return err
	})
	if err != nil {
		return nil, s.split.describe("members", err)
	}
	slices.SortFunc(all, bytes.Compare)
	return all, nil
}

// Delete deletes the set with all of its shards, in the same way as SplitCounter.Delete.
func (s *SplitSet) Delete(ctx context.Context) error {
	return s.split.describe("delete", s.split.remove(ctx))
}
