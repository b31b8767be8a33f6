package resp

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/resp/command"
	"github.com/cambiumdb/cambium/internal/tool/cli"
)

// redisVersion is the version that the server reports. Clients choose their commands by it.
const redisVersion = "7.2.4"

func (c *conn) info(args [][]byte) (command.Reply, error) {
	wanted := func(section string) bool {
		return len(args) == 0 || slices.ContainsFunc(args, func(arg []byte) bool {
			return slices.Contains([]string{strings.ToLower(section), "all", "default", "everything"}, command.Name(arg))
		})
	}
	var sections []string
	for _, s := range [][2]string{
		{"Server", fmt.Sprintf("redis_version:%s redis_mode:standalone server_name:cambium cambium_version:%s uptime_in_seconds:%d",
			redisVersion, strings.ReplaceAll(cli.Version(), " ", "_"), time.Since(c.server.started)/time.Second)},
		{"Clients", fmt.Sprintf("connected_clients:%d", c.server.connectionCount())},
		// Without maxmemory_policy, Symfony's RedisTagAwareAdapter refuses to store values. It
		// may fail to invalidate them, and would then serve stale ones.
		{"Memory", "maxmemory:0"},
		{"Persistence", "loading:0"},
		{"Replication", "role:master connected_slaves:0"},
		{"Cluster", "cluster_enabled:0"},
	} {
		if wanted(s[0]) {
			sections = append(sections, "# "+s[0]+"\r\n"+strings.ReplaceAll(s[1], " ", "\r\n")+"\r\n")
		}
	}
	return command.Text(strings.Join(sections, "\r\n")), nil
}

// settings holds the Redis settings that come closest to a node's behavior.
var settings = map[string]string{
	"appendonly": "yes", "appendfsync": "always", "save": "", "databases": fmt.Sprint(databases), "timeout": "0",
	"maxmemory": "0", "maxmemory-policy": "noeviction", "proto-max-bulk-len": fmt.Sprint(distrib.MaxValueBytes),
}

func configGet(_ *conn, patterns [][]byte) (command.Reply, error) {
	found := command.Map()
	for _, name := range slices.Sorted(maps.Keys(settings)) {
		if slices.ContainsFunc(patterns, func(p []byte) bool { return command.MatchGlob([]byte(command.Name(p)), []byte(name)) }) {
			found.Items = append(found.Items, command.Text(name), command.Text(settings[name]))
		}
	}
	return found, nil
}

// commandNames returns the sorted names of all commands, without subcommands.
func (s *Server) commandNames() []string {
	names := slices.Concat(command.Names(), evalCommands)
	for key := range s.handlers {
		name, _, _ := strings.Cut(key, "|")
		names = append(names, name)
	}
	slices.Sort(names)
	return slices.Compact(names)
}

func (c *conn) commandCount([][]byte) (command.Reply, error) {
	return command.Int(int64(len(c.server.commandNames()))), nil
}

func (c *conn) commandList([][]byte) (command.Reply, error) {
	list := command.Array()
	for _, name := range c.server.commandNames() {
		list.Items = append(list.Items, command.Text(name))
	}
	return list, nil
}

// commandInfo describes the named commands, or all if there are no names.
func (c *conn) commandInfo(args [][]byte) (command.Reply, error) {
	known := c.server.commandNames()
	if len(args) > len(known) {
		return command.Null, command.ArityError("command|info")
	}
	if len(args) == 0 {
		for _, name := range known {
			args = append(args, []byte(name))
		}
	}
	list, zero := command.Array(), command.Int(0)
	for _, arg := range args {
		name := command.Name(arg)
		info := command.Info(name)
		if info.Kind == command.KindNull && slices.Contains(known, name) {
			arity := int64(-2)
			if h, ok := c.server.handlers[name]; ok {
				arity = int64(h.arity)
			}
			info = command.Array(command.Text(name), command.Int(arity), command.Array(), zero, zero, zero)
		}
		list.Items = append(list.Items, info)
	}
	return list, nil
}
