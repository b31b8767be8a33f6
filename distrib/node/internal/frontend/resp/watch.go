package resp

import (
	"errors"

	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/resp/command"
)

// maxWatchedBytes limits the total length of a connection's watched keys, for which no memory is
// reserved.
const maxWatchedBytes = 64 << 10

// watchSet holds the keys of a connection's WATCH commands. The zero value is empty.
type watchSet struct {
	namespace string
	keys      keyList
	found     []keyVersion // in the order of keys
	// failure is the error of a refused WATCH. WATCH cannot fail in Redis, so a client may not
	// check its reply, and would run the transaction without protection.
	failure error
}

// keyVersion changes with every write to a key, and when its value expires.
type keyVersion struct {
	version uint64
	context string // an eventual write need not change the version
	exists  bool
}

func (k *state) keyVersion() keyVersion { return keyVersion{k.version, string(k.context), k.Exists} }

// hasChanged reports whether any key differs from the state that WATCH has found.
func (w *watchSet) hasChanged(ks *keyspace) bool {
	for i, key := range w.keys {
		if ks.states[ks.keys.index(key)].keyVersion() != w.found[i] {
			return true
		}
	}
	return false
}

// covers reports whether w can protect a transaction in a namespace.
func (w *watchSet) covers(namespace string) bool {
	return w.failure == nil && (len(w.keys) == 0 || w.namespace == namespace)
}

func (c *conn) watch(keys [][]byte) (command.Reply, error) {
	err := c.addWatched(keys)
	if err != nil {
		c.watched = watchSet{failure: err}
	}
	return command.OK, err
}

// addWatched reads the keys that are not watched yet. The reads need not be atomic, because EXEC
// compares all keys at once.
func (c *conn) addWatched(added [][]byte) error {
	w := &c.watched
	if err := c.openDatabase(); err != nil {
		return err
	}
	if !w.covers(c.namespace()) {
		return errors.New("an earlier WATCH has failed, or was in another database; send UNWATCH first")
	}
	first := len(w.keys)
	w.namespace = c.namespace()
	w.keys = w.keys.with(added...)
	if err := c.server.checkKeys(w.keys); err != nil {
		return err
	}
	bytes := 0
	for _, key := range w.keys {
		bytes += len(key)
	}
	if bytes > maxWatchedBytes {
		return command.Errorf("ERR the watched keys have %d bytes, the limit is %d", bytes, maxWatchedBytes)
	}
	w.found = append(w.found, make([]keyVersion, len(w.keys)-first)...)
	reads := c.newKeyGroup(command.Read)
	for i := first; i < len(w.keys); i++ {
		reads.start(nil, func() error {
			return c.gate.run(func() error {
				k, err := c.server.store.get(c.ctx, c.locate(w.keys[i]), linearizable, nil)
				w.found[i] = k.keyVersion()
				return err
			})
		})
	}
	return reads.wait()
}

func (c *conn) unwatch([][]byte) (command.Reply, error) {
	if c.transaction != nil {
		return c.enqueue(constantOperation(command.OK)), nil
	}
	c.watched = watchSet{}
	return command.OK, nil
}
