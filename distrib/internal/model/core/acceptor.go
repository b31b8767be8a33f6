package core

import "github.com/cambiumdb/cambium/distrib/internal/model/vclock"

// AcceptorQuery selects whether a read also returns the AcceptorStatus of its keys.
type AcceptorQuery uint8

const (
	// AcceptorIgnored asks for no status.
	AcceptorIgnored AcceptorQuery = iota
	// AcceptorWanted asks for the status that the node has, even if it has lost some registers.
	AcceptorWanted
	// AcceptorRequired asks for the status too. A node that has not restored its registers refuses
	// the request, because it may have forgotten a value that it accepted.
	AcceptorRequired
)

// AcceptorStatus compares a replica's record with the value that the replica has accepted for the
// key's register. It is zero if the replica has accepted none.
type AcceptorStatus struct {
	// Ballot holds the fields of the value's register.Ballot, most significant first.
	Ballot [4]uint64
	// Unlearned lists the versions of the value that the record neither contains nor supersedes.
	// The replica does not know whether they are decided, so a reader must not return them.
	Unlearned []vclock.Dot
}
