package resp

import (
	"cmp"
	"slices"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/resp/command"
)

const errFlushDisabled command.Error = "ERR FLUSHALL, and FLUSHDB in database 0, are disabled, because they delete the keys of all applications; " +
	"use FLUSHDB in a database from 1 to 15, or start the node with --resp-allow-flush"

func checkFlushMode(args [][]byte) error {
	if len(args) > 1 || (len(args) == 1 && command.Name(args[0]) != "sync" && command.Name(args[0]) != "async") {
		return command.ErrSyntax
	}
	return nil
}

func (c *conn) flushDatabase(args [][]byte) (command.Reply, error) {
	if err := cmp.Or(checkFlushMode(args), c.checkWrite()); err != nil {
		return command.Null, err
	}
	if c.selection.Database == 0 && !c.server.opts.AllowFlush {
		return command.Null, errFlushDisabled
	}
	return command.OK, c.deleteAll("", c.namespace())
}

// flushAll flushes the databases in which the client may write. A client with a namespace of its
// own flushes only that and the selected database, because it shares the others with other tenants.
func (c *conn) flushAll(args [][]byte) (command.Reply, error) {
	if err := cmp.Or(checkFlushMode(args), c.checkWrite()); err != nil {
		return command.Null, err
	}
	if !c.server.opts.AllowFlush {
		return command.Null, errFlushDisabled
	}
	names := slices.Compact([]string{c.baseNamespace, c.namespace()})
	if c.baseNamespace == "" {
		names = append([]string{""}, databaseNamespaces...)
	}
	var writable []string
	for _, name := range names {
		if c.caller.CanWrite(name) && c.server.hasNamespace(name) {
			writable = append(writable, name)
		}
	}
	return command.OK, c.deleteAll("", writable...)
}

// deleteAll deletes the keys that start with prefix, one by one.
func (c *conn) deleteAll(prefix string, namespaces ...string) error {
	c.server.opts.Logger.Info("a Redis client is deleting all keys", "namespaces", namespaces, "caller", c.caller.String(), "from", c.net.RemoteAddr().String())
	keys := c.newKeyGroup(command.Delete)
	remove := change{apply: func(k *state) error {
		k.Written = true // the entry is absent
		return nil
	}}
	for _, name := range namespaces {
		err := c.scan(&api.ScanRequest{Namespace: name, Prefix: []byte(prefix), KeysOnly: true}, func(e *api.ScanEntry) error {
			keys.start(nil, func() error {
				return c.applyAt(location{name, string(e.Key)}, c.level, command.Overwrite, remove)
			})
			if keys.stopped.Err() != nil {
				return errShuttingDown // if a delete has failed, wait returns that error instead
			}
			return nil
		})
		if err != nil {
			keys.start(nil, func() error { return err })
			break
		}
	}
	return keys.wait()
}
