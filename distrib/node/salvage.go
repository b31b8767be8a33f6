package node

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/damage"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/recovery"
	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/base/corrupt"
	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/lsm/filename"
)

// The engine's Repair moves damaged files into its directory "lost", and saves a report of the
// affected key ranges there before it commits. A report in that directory therefore lists
// ranges that the node may not know yet, whether the node has crashed or an operator has run the
// repair. Acknowledge renames the directory to quarantineDir/TIME, where it stays.

// quarantineDir is a subdirectory of the engine's directory.
const quarantineDir = "quarantine"

// repairGrace is the node's private.Options.RepairGrace. It suffices to copy the largest table.
const repairGrace = time.Minute

var (
	_ damage.Salvager       = (*engineStore)(nil)
	_ recovery.TailReporter = (*engineStore)(nil)
)

func (s *engineStore) noteDamagedFile(c engine.CorruptionInfo) {
	if errors.Is(c.Err, engine.ErrCorruption) {
		s.damagedFiles.Add(1)
	}
}

// readError notes corruption in the error of a read, and makes it match core.ErrDamaged.
func (s *engineStore) readError(err error) error {
	if err == nil || !errors.Is(err, engine.ErrCorruption) {
		return err
	}
	if _, inFile := corrupt.As(err); !inFile { // otherwise the engine has called noteDamagedFile
		s.corrupt.Store(true)
	}
	return fmt.Errorf("%w: %w", core.ErrDamaged, err)
}

// Verify implements damage.Salvager.
func (s *engineStore) Verify(ctx context.Context, from damage.ScrubPosition, progress func(damage.ScrubPosition)) error {
	s.longCall.RLock()
	defer s.longCall.RUnlock()
	report := func(p engine.VerifyPosition) { progress(damage.ScrubPosition(p)) }
	return s.readError(s.current.Load().VerifyFrom(ctx, engine.VerifyPosition(from), report))
}

// compact reclaims the space of overwritten values.
func (s *engineStore) compact(ctx context.Context) error {
	s.longCall.RLock()
	defer s.longCall.RUnlock()
	return s.current.Load().CompactContext(ctx, nil, nil)
}

// Damaged implements damage.Salvager.
func (s *engineStore) Damaged() bool {
	return s.damagedFiles.Load() > 0 || s.corrupt.Load() || s.reported.Load()
}

// Salvage implements damage.Salvager. If the repair fails, for example for lack of space, the
// database stays usable with its damage, and Damaged stays true.
func (s *engineStore) Salvage(ctx context.Context, suspend func() error) (ranges []damage.KeyRange, err error) {
	s.reported.Store(true)
	if !s.corrupt.Load() {
		s.repairFiles(ctx, suspend)
	}
	if s.corrupt.Load() {
		if err := suspend(); err != nil {
			return nil, err
		}
		if err := s.reopen(ctx); err != nil {
			s.corrupt.Store(true)
			return nil, err
		}
	}
	reports, err := engine.RepairReports(s.dir, &s.opts)
	for _, report := range reports {
		s.opts.Logger.Error("quarantining corrupt files", "files", report.Moved, "directory", filepath.Join(s.dir, quarantineDir),
			"damaged_key_ranges", len(report.Ranges), "cause", fmt.Sprint(report.Problems[:min(len(report.Problems), 3)]))
		for _, r := range report.Ranges {
			ranges = append(ranges, damagedKeys(r))
		}
	}
	return ranges, err
}

const salvageFailed = "failed to quarantine corrupt files; reads of their damaged parts fail until a retry succeeds"

// repairFiles removes the damaged files from the open database, or sets s.corrupt if it cannot.
func (s *engineStore) repairFiles(ctx context.Context, suspend func() error) {
	known := s.damagedFiles.Load()
	switch err := s.current.Load().RepairFiles(ctx, suspend); {
	case err == nil:
		s.damagedFiles.Add(-known)
	case errors.Is(err, engine.ErrCorruption):
		s.opts.Logger.Warn("closing the store to check all of its files", "cause", err)
		s.corrupt.Store(true)
	case ctx.Err() == nil:
		s.opts.Logger.Error(salvageFailed, "error", err)
	}
}

// reopen closes, repairs and opens the database. It returns an error if the database stays closed.
func (s *engineStore) reopen(ctx context.Context) error {
	db := s.current.Load()
	// Losing unsynced writes would be safe only with a new incarnation.
	if err := db.Sync(); err != nil && !errors.Is(err, engine.ErrClosed) {
		s.opts.Logger.Error(salvageFailed, "error", err)
		return nil
	}
	_ = db.Close() // all writes are durable, and the repair finds any damage
	s.longCall.Lock()
	defer s.longCall.Unlock()
	if err := s.repair(ctx); err != nil && ctx.Err() == nil {
		s.opts.Logger.Error(salvageFailed, "error", err)
	}
	return s.open()
}

// repair repairs the closed database.
func (s *engineStore) repair(ctx context.Context) error {
	opts := s.opts
	opts.Events = &engine.Events{Corruption: func(engine.CorruptionInfo) {}} // keeps advice out of the log
	if _, err := engine.RepairWith(ctx, s.dir, &opts, engine.RepairOptions{}); err != nil {
		return fmt.Errorf("%w; check the disk, or move the node's directory aside to rebuild the node from the other replicas", err)
	}
	s.corrupt.Store(false)
	s.damagedFiles.Store(0)
	return nil
}

// Acknowledge implements damage.Salvager.
func (s *engineStore) Acknowledge() error {
	lost := filepath.Join(s.dir, filename.LostDir)
	parent := filepath.Join(s.dir, quarantineDir)
	reports, err := engine.RepairReports(s.dir, &s.opts)
	if err != nil {
		return err
	}
	if len(reports) > 0 { // a failed repair may leave only links, which its retry uses
		err = os.MkdirAll(parent, 0o700)
		if err == nil {
			err = os.Rename(lost, filepath.Join(parent, time.Now().UTC().Format("20060102T150405.000Z")))
		}
		if err = errors.Join(err, vfs.OS(nil).SyncDir(parent), vfs.OS(nil).SyncDir(s.dir)); err != nil {
			return fmt.Errorf("quarantine corrupt files: %w", err)
		}
	}
	s.reported.Store(false)
	return nil
}

// HasDroppedTail implements recovery.TailReporter. The engine creates the file, so the result also
// covers a tail that kvctl has dropped while the node was stopped.
func (s *engineStore) HasDroppedTail() (bool, error) {
	_, err := os.Stat(filename.Path(s.dir, filename.DroppedTail, 0))
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	return err == nil, err
}

// ClearDroppedTail implements recovery.TailReporter.
func (s *engineStore) ClearDroppedTail() error {
	return errors.Join(os.Remove(filename.Path(s.dir, filename.DroppedTail, 0)), vfs.OS(nil).SyncDir(s.dir))
}
