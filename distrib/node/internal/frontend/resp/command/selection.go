package command

import "strconv"

// Selection remembers a refused SELECT or CAMBIUM.NAMESPACE. Some clients ignore the error, and
// would then read, overwrite or flush the keys that they meant to leave. The zero value has no
// refusal.
//
// Each command lifts only its own refusal. A connection pool may send SELECT 0 at any time, and the
// client is then still in the wrong namespace. Likewise, a client that wanted database 1 is still
// in database 0 after it selects a namespace.
type Selection struct {
	Database int // the selected one; the caller sets it

	databaseRefused, namespaceRefused bool
}

// Record notes the reply to a command. It ignores commands that select nothing.
func (s *Selection) Record(args [][]byte, reply Reply) {
	switch name := Name(args[0]); {
	case name == "select" && len(args) == 2 && string(args[1]) == strconv.Itoa(s.Database) && reply.IsError():
		// The client is already in that database, so only an earlier refusal remains.
	case name == "select":
		s.databaseRefused = reply.IsError()
	case name == "cambium.namespace" && len(args) > 1:
		s.namespaceRefused = reply.IsError()
	}
}

// Check returns an Error if commands on keys must be refused.
func (s *Selection) Check() error {
	switch {
	case s.databaseRefused:
		return Error("ERR commands on keys are disabled after a refused SELECT; select a database from 0 to 15 that the client may use")
	case s.namespaceRefused:
		return Error("ERR commands on keys are disabled after a refused CAMBIUM.NAMESPACE; select a namespace again, or send RESET")
	}
	return nil
}
