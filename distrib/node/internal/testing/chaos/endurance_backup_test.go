package chaos

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"path/filepath"
	"slices"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/client"
)

const (
	backupDir         = "backups" // within the directory of the run
	fullBackup        = "full backup"
	incrementalBackup = "incremental backup"
	backupKey         = "AGE-SECRET-KEY-PQ-13M4FSKXH7SAD22WCJNSCUMA5WF4TX7MKSRDQ2093XJRZ4ZZY9H2QYQNP4T"
)

func (e *endurance) backupKeyFile() string { return filepath.Join(e.Dir, "backup.key") }

// backup runs a subcommand of kvctl backup on the run's encrypted location.
func (e *endurance) backup(ctx context.Context, subcommand string, flags ...string) ([]byte, error) {
	args := []string{"backup", subcommand, filepath.Join(e.Dir, backupDir), "--encryption-key", e.backupKeyFile()}
	return e.kvctlOutput(ctx, append(args, flags...)...)
}

// backUp adds a backup to those of the earlier rounds.
func (e *endurance) backUp(ctx context.Context) error {
	out, err := e.backup(ctx, "create", "-o", "json")
	if err != nil {
		return err
	}
	var size struct {
		Stored  int64 `json:"stored_bytes"`
		Written int64 `json:"new_bytes"`
	}
	if err := json.Unmarshal(out, &size); err != nil {
		return err
	}
	e.Logf("the backup wrote %d of its %d bytes", size.Written, size.Stored)
	if size.Written < size.Stored {
		e.events[incrementalBackup]++
	} else {
		e.events[fullBackup]++
	}
	return nil
}

// pruneBackups keeps only the newest backup, which kvctl verifies first.
func (e *endurance) pruneBackups(ctx context.Context) error {
	_, err := e.backup(ctx, "prune", "--keep", "1")
	return err
}

// verifyBackup backs up the idle cluster, and restores that backup into a new namespace. Most of
// its objects date from earlier rounds. The restored ledger, collections and accounts must be
// current.
func (e *endurance) verifyBackup(ctx context.Context, l ledger) error {
	if err := e.backUp(ctx); err != nil {
		return err
	}
	if e.events[incrementalBackup] < e.events[fullBackup] {
		return errors.New("most backups were not incremental")
	}
	if err := e.kvctl(ctx, "backup", "verify", filepath.Join(e.Dir, backupDir)); err == nil {
		return errors.New("the backup is readable without its key")
	}
	if _, err := e.backup(ctx, "restore", "--into", "restored"); err != nil {
		return err
	}
	e.events["restore"]++
	restored := e.open("restored")
	err := e.forEach(ctx, len(l), func(ctx context.Context, i int) error {
		values, err := grpcProtocol{restored, strictQuorum}.get(ctx, ledgerKey(i))
		if err != nil {
			return err
		}
		return l.check(i, values)
	})
	if err != nil {
		return fmt.Errorf("in the restored backup: %w", err)
	}
	keys := slices.Clone(tellerAccounts)
	for _, t := range collectionTypes {
		keys = append(keys, t.name)
	}
	return e.forEach(ctx, len(keys), func(ctx context.Context, i int) error {
		return compareValues(ctx, []byte(keys[i]), e.kv, restored)
	})
}

// compareValues returns a violation unless key exists, with the same values in both namespaces.
func compareValues(ctx context.Context, key []byte, original, restored *client.Client) error {
	want, err := original.Get(ctx, key, client.GetOptions{Level: allReplicas})
	if err != nil {
		return err
	}
	got, err := restored.Get(ctx, key, client.GetOptions{Level: allReplicas})
	if err != nil {
		return err
	}
	same := func(a, b distrib.Value) bool { return a.Type == b.Type && bytes.Equal(a.Data, b.Data) }
	if len(want.Live()) == 0 {
		return fmt.Errorf("%w: %s is missing from the original namespace", errViolation, key)
	}
	if !slices.EqualFunc(want.Live(), got.Live(), same) {
		return fmt.Errorf("%w: %s differs in the restored backup", errViolation, key)
	}
	return nil
}
