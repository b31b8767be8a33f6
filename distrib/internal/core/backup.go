package core

import (
	"fmt"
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
	// Node is the node ID in the dots of the restored versions. No member ever has it.
	Node uint64
	// Importing means that the cluster was found empty after all nodes had stopped serving clients.
	// From then on, the keys in the cluster come from the backup.
	Importing bool
	Shards    []uint32 `json:",omitempty"` // the shards of the backup that are imported, sorted
	Done      bool
}

// Restoring returns an error if a restore is unfinished. The cluster then serves no clients,
// because it would report the missing keys as absent.
func (t *Topology) Restoring() error {
	if r := t.Restore; r != nil && !r.Done {
		return fmt.Errorf("the restore of backup %s is not finished; if kvctl backup restore was interrupted, run it again with --id %[1]s", r.Backup)
	}
	return nil
}
