package certs

import (
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strings"

	"github.com/cambiumdb/cambium/distrib"
)

// Role determines what a client may do. Every role may also read the cluster's ring and status.
type Role string

// The roles.
const (
	// Admin may do everything that a client can do, which includes changing the cluster, taking
	// backups and profiles, and revoking certificates.
	Admin Role = "admin"
	// ReadWrite may read and write keys.
	ReadWrite Role = "read-write"
	// ReadOnly may read keys.
	ReadOnly Role = "read-only"
	// Monitor may read metrics and diagnostics, but no keys.
	Monitor Role = "monitor"
)

// Access is the set of permissions in a client certificate. CreateClient treats the zero value as
// ReadWrite on all keys.
type Access struct {
	// Role applies to the whole cluster. It must be empty if Namespaces is not.
	Role Role `json:"role,omitempty"`
	// Namespaces grants ReadOnly or ReadWrite on single namespaces. The client has no access to
	// other namespaces, or to the keys outside any namespace.
	Namespaces map[string]Role `json:"namespaces,omitempty"`
}

// String returns the role, or a list such as "read-write in orders, read-only in prices".
func (a Access) String() string {
	if len(a.Namespaces) == 0 {
		return string(a.Role)
	}
	var grants []string
	for _, name := range slices.Sorted(maps.Keys(a.Namespaces)) {
		grants = append(grants, fmt.Sprintf("%s in %s", a.Namespaces[name], name))
	}
	return strings.Join(grants, ", ")
}

// withDefault replaces the zero value with ReadWrite, and checks the result.
func (a Access) withDefault() (Access, error) {
	if a.Role == "" && len(a.Namespaces) == 0 {
		a.Role = ReadWrite
	}
	return a, a.check()
}

// check returns an error unless a has either a valid role or valid grants.
func (a Access) check() error {
	if len(a.Namespaces) == 0 {
		if !slices.Contains([]Role{Admin, ReadWrite, ReadOnly, Monitor}, a.Role) {
			return fmt.Errorf("unknown role %q: want admin, read-write, read-only or monitor", a.Role)
		}
		return nil
	}
	if a.Role != "" {
		return fmt.Errorf("the role %s for the whole cluster cannot be combined with roles for single namespaces", a.Role)
	}
	for name, role := range a.Namespaces {
		if _, err := distrib.NewNamespace(name, "none", distrib.PromoteOnDemand); err != nil {
			return err
		}
		if role != ReadWrite && role != ReadOnly {
			return fmt.Errorf("role %q for namespace %s: want read-write or read-only, because the other roles apply to the whole cluster", role, name)
		}
	}
	return nil
}

// query returns a as the query of a certificate's URI.
func (a Access) query() string {
	if len(a.Namespaces) == 0 {
		return "role=" + string(a.Role)
	}
	q := url.Values{}
	for _, name := range slices.Sorted(maps.Keys(a.Namespaces)) {
		q.Add(string(a.Namespaces[name]), name)
	}
	return q.Encode()
}

// parseAccess is the inverse of Access.query. It rejects everything that it does not understand,
// because an unknown parameter may be meant as a restriction.
func parseAccess(query string) (a Access, err error) {
	if query == "" {
		return Access{Role: ReadWrite}, nil
	}
	q, err := url.ParseQuery(query)
	if err != nil {
		return a, err
	}
	if roles := q["role"]; len(roles) == 1 && len(q) == 1 {
		a.Role = Role(roles[0])
		return a, a.check()
	}
	a.Namespaces = map[string]Role{}
	for role, names := range q {
		for _, name := range names {
			if _, twice := a.Namespaces[name]; twice {
				return a, fmt.Errorf("namespace %q is listed twice", name)
			}
			a.Namespaces[name] = Role(role)
		}
	}
	return a, a.check()
}
