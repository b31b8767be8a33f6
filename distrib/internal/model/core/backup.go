package core

import (
	"fmt"
	"strings"
	"time"
)

// BackupInfo identifies a complete backup. The zero value means that there is none.
type BackupInfo struct {
	ID          string
	StartMillis int64 // milliseconds since the Unix epoch
}

// Start returns the time at which the backup began, or the zero time if there is no backup.
func (b BackupInfo) Start() time.Time {
	if b.ID == "" {
		return time.Time{}
	}
	return time.UnixMilli(b.StartMillis)
}

// Restore is the state of a restore from a backup.
type Restore struct {
	Backup string // the ID of the backup
	// Selection describes the part of the backup that is restored. It is empty for all of it.
	Selection string `json:",omitempty"`
	// Into is the new namespace that receives the keys, or nil if the whole cluster does. It enters
	// Topology.Namespaces once the restore is done, and the cluster serves clients meanwhile.
	Into *Namespace `json:",omitempty"`
	// Node is the node ID in the dots of the restored versions. No member ever has it.
	Node uint64
	// Importing means that the cluster was found empty after all nodes had stopped serving clients.
	// From then on, the keys in the cluster come from the backup.
	Importing bool
	Shards    []uint32 `json:",omitempty"` // the shards of the backup that are imported, sorted
	Done      bool
}

// Restoring returns an error if a restore into the whole cluster is unfinished. The cluster then
// serves no clients, because it would report the missing keys as absent.
func (t *Topology) Restoring() error {
	if r := t.Restore; r != nil && !r.Done && r.Into == nil {
		return r.Unfinished()
	}
	return nil
}

// Unfinished returns an error that tells an operator how to finish r.
func (r *Restore) Unfinished() error {
	return fmt.Errorf("the restore of backup %s is not finished; if kvctl backup restore was interrupted, run it again with %s",
		r.Backup, strings.TrimSpace("--id "+r.Backup+" "+r.Selection))
}

// restoresInto reports whether an unfinished restore is filling the named namespace.
func (t *Topology) restoresInto(name string) bool {
	r := t.Restore
	return r != nil && !r.Done && r.Into != nil && r.Into.Name == name
}
