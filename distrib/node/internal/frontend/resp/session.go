package resp

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strings"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/certs"
	"github.com/cambiumdb/cambium/distrib/internal/flow/admission"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/resp/command"
)

const (
	errNoAuth command.Error = "NOAUTH Authentication required. Pass a token from kvctl cert create-token as the password."
	// maxNameBytes limits the names of clients and namespaces that a connection keeps.
	maxNameBytes = 256
)

// session is the state of a connection that its commands can change.
type session struct {
	protocol      int // 2 or 3
	name          []byte
	authenticated bool
	caller        *certs.Identity // nil without TLS, and before authentication
	ctx           context.Context // has the caller; nil before authentication
	baseNamespace string          // of database 0
	selection     command.Selection
	level         *api.Level
	transaction   *transaction // nil outside MULTI
	watched       watchSet
	subscriptions []subscription // shared with Server.subscribers, so never changed in place
}

// reset puts the connection into its initial state.
func (c *conn) reset() error {
	c.setSubscriptions(nil, command.Pushes())
	c.session = session{protocol: 2, level: linearizable}
	c.atLevelOne.Store(false)
	if c.server.opts.Security != nil && c.certificate == nil {
		return nil
	}
	return c.setCaller(c.certificate)
}

// setCaller marks the connection as authenticated. If the caller names a single namespace besides
// those of databases, that namespace becomes database 0.
func (c *conn) setCaller(caller *certs.Identity) error {
	if err := admission.Authenticated(c.net.RemoteAddr()); err != nil {
		return command.Error("ERR max number of clients reached")
	}
	c.authenticated, c.caller, c.ctx = true, caller, certs.WithPeer(context.Background(), caller)
	if caller == nil {
		return nil
	}
	if names := slices.DeleteFunc(slices.Collect(maps.Keys(caller.Access.Namespaces)), isDatabaseNamespace); len(names) == 1 {
		c.baseNamespace = names[0]
	}
	return nil
}

// checkCaller returns an error unless the client is authenticated, and has not been revoked since.
func (c *conn) checkCaller() error {
	if !c.authenticated {
		return errNoAuth
	}
	if c.caller != nil {
		if err := c.server.opts.Security.CheckRevoked(c.caller); err != nil {
			return command.Errorf("NOAUTH %v", err)
		}
	}
	return nil
}

func (c *conn) authenticate(token []byte) error {
	security := c.server.opts.Security
	if security == nil {
		return errors.New("AUTH called without any password configured: this node runs without TLS and does not authenticate its clients")
	}
	caller, err := security.TokenCaller(string(token))
	if err != nil {
		c.server.opts.Logger.Warn("refused an unauthorized request", "from", c.net.RemoteAddr().String(), "reason", err)
		return command.Errorf("WRONGPASS %v", err)
	}
	return c.setCaller(caller)
}

// auth ignores the user name, because the token identifies the client.
func (c *conn) auth(args [][]byte) (command.Reply, error) {
	if len(args) > 2 {
		return command.Null, command.ErrSyntax
	}
	return command.OK, c.authenticate(args[len(args)-1])
}

func (c *conn) hello(args [][]byte) (_ command.Reply, err error) {
	protocol, name := int64(c.protocol), c.name
	if len(args) > 0 {
		if protocol, err = command.ParseInt(args[0]); err != nil || (protocol != 2 && protocol != 3) {
			return command.Null, command.Error("NOPROTO unsupported protocol version")
		}
		args = args[1:]
	}
	for len(args) > 0 && err == nil {
		switch option := command.Name(args[0]); {
		case option == "auth" && len(args) >= 3:
			err, args = c.authenticate(args[2]), args[3:]
		case option == "setname" && len(args) >= 2:
			name, err, args = args[1], checkClientName(args[1]), args[2:]
		default:
			err = command.Errorf("ERR Syntax error in HELLO option '%s'", option)
		}
	}
	if err = cmp.Or(err, c.checkCaller()); err != nil {
		return command.Null, err
	}
	c.protocol, c.name = int(protocol), name
	text := command.Text
	return command.Map(
		text("server"), text("redis"), text("version"), text(redisVersion), text("proto"), command.Int(protocol),
		text("id"), command.Int(c.id), text("mode"), text("standalone"), text("role"), text("master"), text("modules"), command.Array(),
	), nil
}

func checkClientName(name []byte) error {
	if len(name) > maxNameBytes || bytes.ContainsFunc(name, func(r rune) bool { return r <= ' ' || r > '~' }) {
		return command.Errorf("ERR Client names cannot contain spaces, newlines or special characters, and have at most %d bytes", maxNameBytes)
	}
	return nil
}

func (c *conn) setName(args [][]byte) (command.Reply, error) {
	if err := checkClientName(args[0]); err != nil {
		return command.Null, err
	}
	c.name = args[0]
	return command.OK, nil
}

func (c *conn) getName([][]byte) (command.Reply, error) {
	if len(c.name) == 0 {
		return command.Null, nil
	}
	return command.Bulk(c.name), nil
}

// consistency implements CAMBIUM.CONSISTENCY.
func (c *conn) consistency(args [][]byte) (command.Reply, error) {
	if len(args) == 0 {
		return command.Text(strings.ToLower(c.level.Consistency.String())), nil
	}
	name := command.Name(args[0])
	if name == "eventual" {
		name = "quorum"
	}
	switch level, ok := api.ParseConsistency(name); {
	case !ok || len(args) > 1:
		return command.Null, errors.New("unknown consistency level: want linearizable, eventual, one, quorum or all")
	case level == api.Consistency_LINEARIZABLE:
		c.level = linearizable
	default:
		c.level = &api.Level{Consistency: level, Strict: true} // a reply cannot name a fallback
	}
	c.atLevelOne.Store(c.level.Consistency == api.Consistency_ONE)
	return command.OK, nil
}

// selectNamespace implements CAMBIUM.NAMESPACE.
func (c *conn) selectNamespace(args [][]byte) (command.Reply, error) {
	switch {
	case len(args) == 0:
		return command.Text(c.namespace()), nil
	case len(args) > 1 || len(args[0]) > maxNameBytes:
		return command.Null, command.ErrSyntax
	}
	// An empty scan checks that the namespace exists, and that the client may read it.
	q := &api.ScanRequest{Namespace: string(args[0]), First: 1, Last: 1, KeysOnly: true}
	if err := c.scan(c.server.closing, q, func(*api.ScanEntry) error { return nil }); err != nil {
		if reply, ok := errors.AsType[command.Error](err); ok {
			err = command.Error(strings.Replace(string(reply), " scan: ", " ", 1))
		}
		return command.Null, err
	}
	c.baseNamespace, c.selection.Database = q.Namespace, 0
	return command.OK, nil
}
