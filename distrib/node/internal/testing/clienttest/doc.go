// Package clienttest tests the Go client and valkeyriestore against the production server, in
// virtual time and on a real node. It has only tests. They are here because the client's module
// must not depend on the server.
package clienttest
