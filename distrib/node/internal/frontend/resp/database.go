package resp

import (
	"context"
	"errors"
	"slices"
	"strconv"

	"google.golang.org/grpc/status"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/resp/command"
)

// databases is the number of databases, including database 0.
const databases = 16

// databaseNamespaces holds the namespaces of the databases 1 and above.
var databaseNamespaces = func() (names []string) {
	for n := 1; n < databases; n++ {
		names = append(names, "redis-db"+strconv.Itoa(n))
	}
	return names
}()

func isDatabaseNamespace(name string) bool { return slices.Contains(databaseNamespaces, name) }

// namespace returns the namespace of the selected database.
func (s *session) namespace() string {
	if s.selection.Database == 0 {
		return s.baseNamespace
	}
	return databaseNamespaces[s.selection.Database-1]
}

// selectDatabase implements SELECT. It does not contact the cluster, because some clients never
// repeat a SELECT that has failed.
func (c *conn) selectDatabase(args [][]byte) (command.Reply, error) {
	n, err := command.ParseInt(args[0])
	switch {
	case err != nil:
		return command.Null, err
	case n < 0 || n >= databases:
		return command.Null, errors.New("DB index is out of range")
	case n > 0 && !c.caller.CanRead(databaseNamespaces[n-1]):
		return command.Null, command.Errorf("NOPERM permission denied: %s has no role in namespace %s, which is database %d",
			c.caller, databaseNamespaces[n-1], n)
	}
	c.selection.Database = int(n)
	return command.OK, nil
}

// openDatabase returns an error if commands on keys must be refused. It creates the namespace of
// the selected database on its first use.
func (c *conn) openDatabase() error {
	if err := c.selection.Check(); err != nil || c.selection.Database == 0 {
		return err
	}
	if err := c.checkRead(); err != nil {
		return err
	}
	return c.ensureNamespace(c.namespace(), false)
}

func (s *Server) hasNamespace(name string) bool {
	_, err := s.opts.Namespaces().Find(name)
	return err == nil
}

// ensureNamespace creates a namespace, unless it exists with any settings.
func (c *conn) ensureNamespace(name string, ordered bool) error {
	s := c.server
	if s.hasNamespace(name) {
		return nil
	}
	_, err, _ := s.creating.Do(name, func() (any, error) {
		ctx, cancel := context.WithTimeout(s.closing, commandTimeout)
		defer cancel()
		return nil, s.opts.CreateNamespace(ctx, &api.Namespace{Name: name, Ordered: ordered}, c.caller, c.net.RemoteAddr())
	})
	if err != nil && !s.hasNamespace(name) {
		return command.Errorf("TRYAGAIN create namespace %s: %s", name, status.Convert(err).Message())
	}
	return nil
}
