package gossip

import (
	"bytes"
	"slices"
	"time"
)

// keyGrace is the time that the other nodes get to reach the same step of FollowKey.
const keyGrace = 3 * time.Second

// FollowKey rotates the gossip key to key. Options.Key must be set. The caller must call it
// periodically. The node accepts a new key at once, sends with it after keyGrace, and refuses all
// others after another keyGrace. A peer that lags by more seems down until it catches up.
func (g *Gossip) FollowKey(key []byte, now time.Time) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	if !bytes.Equal(key, g.key) {
		g.key, g.keySince = key, now
		return g.keyring.AddKey(key)
	}
	age := now.Sub(g.keySince)
	if age < keyGrace {
		return nil
	}
	if err := g.keyring.UseKey(key); err != nil || age < 2*keyGrace {
		return err
	}
	// Removing any key but the last would modify a slice that memberlist's receivers are reading.
	for _, old := range slices.Backward(g.keyring.GetKeys()[1:]) {
		if err := g.keyring.RemoveKey(old); err != nil {
			return err
		}
		g.opts.Logger.Info("retired the previous gossip key")
	}
	return nil
}
