package resp

import (
	"context"
	"crypto/sha1"
	"sync"
	"time"

	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/resp/command"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/resp/script"
)

const (
	maxScriptBytes = 1 << 20
	// scriptCacheBytes limits the scripts that a node remembers for EVALSHA. Each counts as its
	// length plus scriptOverhead.
	scriptCacheBytes, scriptOverhead = 8 << 20, 256
	// SCRIPT LOAD stores a script in one partition of an ordered namespace, for the other nodes.
	scriptNamespace, scriptPrefix = "redis-scripts", "sha1/"
	// scriptReadTimeout limits a read of that namespace. Clients recover from NOSCRIPT.
	scriptReadTimeout = time.Second
)

// scriptCache holds scripts by their SHA-1. If it is full, it evicts arbitrary ones, and clients
// send those again. The zero value is empty. It is safe for concurrent use.
type scriptCache struct {
	mu      sync.Mutex
	sources map[string][]byte
	bytes   int
}

func (c *scriptCache) get(sha []byte) (source []byte, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	source, ok = c.sources[command.Name(sha)]
	return source, ok
}

func (c *scriptCache) add(source []byte) (sha string, err error) {
	if len(source) > maxScriptBytes {
		return "", command.Errorf("ERR the script has %d bytes, the limit is %d", len(source), maxScriptBytes)
	}
	sha = script.SHA(source)
	c.mu.Lock()
	defer c.mu.Unlock()
	if _, ok := c.sources[sha]; ok {
		return sha, nil
	}
	c.bytes += len(source) + scriptOverhead
	for other, evicted := range c.sources {
		if c.bytes <= scriptCacheBytes {
			break
		}
		delete(c.sources, other)
		c.bytes -= len(evicted) + scriptOverhead
	}
	if c.sources == nil {
		c.sources = map[string][]byte{}
	}
	c.sources[sha] = source
	return sha, nil
}

func (c *scriptCache) clear() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.sources, c.bytes = nil, 0
}

// findScript returns a script from the node's cache, or else from the cluster.
func (s *Server) findScript(sha []byte) (source []byte, ok bool) {
	if source, ok = s.scripts.get(sha); ok || len(sha) != 2*sha1.Size {
		return source, ok
	}
	if source, ok = s.storedScript(command.Name(sha)); !ok {
		return nil, false
	}
	_, err := s.scripts.add(source)
	return source, err == nil
}

// storedScript reads a script with the node's own permissions.
func (s *Server) storedScript(sha string) (source []byte, ok bool) {
	if !s.hasNamespace(scriptNamespace) {
		return nil, false
	}
	ctx, cancel := context.WithTimeout(s.closing, scriptReadTimeout)
	defer cancel()
	k, err := s.store.get(ctx, location{scriptNamespace, scriptPrefix + sha}, linearizable, nil)
	return k.Value, err == nil && k.Exists && script.SHA(k.Value) == sha // a client may have overwritten the key
}

// storeScript makes a script available to all nodes. Read-only clients must not fill the disks, so
// the node stores at most about scriptCacheBytes for all of them until it restarts.
func (c *conn) storeScript(sha string, source []byte) error {
	s := c.server
	mayWrite := c.checkWrite() == nil
	if _, ok := s.storedScript(sha); ok {
		return nil
	}
	if !mayWrite && s.readerScriptBytes.Load() > scriptCacheBytes {
		return command.Errorf("ERR read-only clients have loaded over %d bytes of scripts; use EVAL", scriptCacheBytes)
	}
	if err := c.ensureNamespace(scriptNamespace, true); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(s.closing, commandTimeout)
	defer cancel()
	err := s.store.apply(ctx, location{scriptNamespace, scriptPrefix + sha}, linearizable, command.Overwrite, change{apply: func(k *state, _ workspace) error {
		k.Exists, k.Value, k.Written = true, source, true
		return nil
	}}, time.Now().Add(commandTimeout))
	if !mayWrite && (err == nil || isUnknown(err)) {
		s.readerScriptBytes.Add(int64(len(source) + scriptOverhead))
	}
	return err
}
