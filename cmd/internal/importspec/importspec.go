// Package importspec defines the options and the result of kvctl db import. They are apart from
// package importer, so that package ctl does not link the libraries of other storage engines.
package importspec

import (
	"log/slog"

	"github.com/cambiumdb/cambium/internal/tool/cli"
)

// Options configures an import. All fields are optional.
type Options struct {
	// Backup is the ID of a backup in a BackupEngine directory. 0 selects the latest.
	Backup int
	// AcceptForeignMerges is as in engine.Options.
	AcceptForeignMerges bool
	// Logger receives the log of the new database.
	Logger *slog.Logger
	// StartPhase is called at the start of the phases "check", "copy" and "verify". total is the
	// number of items, or 0 if unknown. The import updates and finishes the bar, which may be nil.
	StartPhase func(phase, unit string, total int64) *cli.Progress
}

// Result describes a completed import.
type Result struct {
	Source        string   `json:"source"`           // the engine that wrote the source
	Backup        int      `json:"backup,omitempty"` // the ID of a BackupEngine backup
	Families      []string `json:"families"`
	Pairs         int64    `json:"pairs"`
	Bytes         int64    `json:"bytes"`    // total size of the keys and values
	Expiring      int64    `json:"expiring"` // pairs with a TTL
	MaxKeyBytes   int      `json:"max_key_bytes"`
	MaxValueBytes int      `json:"max_value_bytes"`
	// Warnings describe data that was not carried over, and Options that the database needs.
	Warnings []string `json:"warnings,omitempty"`
	// MayBeIncomplete is true if the source shows signs of lost files or manifest records. The
	// verification cannot detect such a loss, because it reads the source as the copy did.
	MayBeIncomplete bool `json:"may_be_incomplete,omitempty"`
}
