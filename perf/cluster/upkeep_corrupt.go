package cluster

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"time"

	"google.golang.org/grpc/credentials/insecure"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/internal/tool/inspect"
	"github.com/cambiumdb/cambium/perf/internal/loadgen"
)

// corruptBlock returns an event that damages a block in the largest table of a column family, and
// makes the node read it. The event includes a clean restart, which empties the node's cache.
func corruptBlock(family string) func(*upkeepBench, context.Context) error {
	return func(u *upkeepBench, ctx context.Context) error {
		if err := u.stopVictim(ctx, "shutdown"); err != nil {
			return err
		}
		path, err := largestTable(u.dataFiles(u.victim(), "*.sst"), family)
		if err != nil {
			return err
		}
		offset, keys, err := chooseBlock(path, u.job().Prefix)
		if err != nil {
			return err
		}
		if err := flipByte(path, offset); err != nil {
			return err
		}
		if err := u.startVictim(ctx); err != nil {
			return err
		}
		return u.readUntilQuarantine(ctx, keys)
	}
}

func largestTable(paths []string, family string) (largest string, err error) {
	var most uint64
	for _, path := range paths {
		table, err := inspect.OpenTable(path)
		if err != nil {
			return "", err
		}
		if p := table.Properties(); p.ColumnFamily == family && p.DataBytes > most {
			largest = path
			most = p.DataBytes
		}
		_ = table.Close() // it was only read
	}
	if largest == "" {
		return "", fmt.Errorf("the node has no table in the column family %q: use more --keys", family)
	}
	return largest, nil
}

// chooseBlock returns the offset of a data block, and the keys of the benchmark in it.
func chooseBlock(path, prefix string) (offset uint64, keys [][]byte, err error) {
	table, err := inspect.OpenTable(path)
	if err != nil {
		return 0, nil, err
	}
	defer table.Close()
	layout, err := table.Describe(true)
	if err != nil {
		return 0, nil, err
	}
	// A little metadata precedes the records in a store, and registers and hints follow them.
	i := len(layout.Blocks) / 10
	if i == 0 {
		return 0, nil, fmt.Errorf("%s has only %d blocks: use more --keys", filepath.Base(path), len(layout.Blocks))
	}
	pattern := regexp.MustCompile(fmt.Sprintf(`%s\d{%d}`, prefix, loadgen.KeyDigits))
	block := inspect.Range{From: layout.Blocks[i-1].Separator.Bytes(), To: append(layout.Blocks[i].Separator.Bytes(), 0)}
	err = table.Entries(block, func(e *inspect.Entry) error {
		keys = append(keys, pattern.FindAll(bytes.Clone(e.Key.Bytes()), 1)...)
		return nil
	})
	return layout.Blocks[i].Offset, keys, err
}

// flipByte replaces the file instead of changing it, because cloneData may have linked it.
func flipByte(path string, offset uint64) error {
	content, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	content[offset] ^= 0xff
	if err := os.Remove(path); err != nil {
		return err
	}
	return os.WriteFile(path, content, 0o600)
}

// readUntilQuarantine makes the victim read its own values and versions of the keys.
func (u *upkeepBench) readUntilQuarantine(ctx context.Context, keys [][]byte) error {
	conn, err := api.Dial(u.victim().addr, insecure.NewCredentials())
	if err != nil {
		return err
	}
	defer conn.Close()
	node := api.NewKVClient(conn)
	return poll(ctx, 10*time.Minute, func(ctx context.Context) error {
		metrics := costs{}
		if err := metrics.addServer(ctx, u.victim()); err != nil || metrics[corruptions] > 0 {
			return err
		}
		for _, key := range keys {
			for _, omitValues := range []bool{false, true} {
				get := &api.GetRequest{Namespace: u.job().Namespace, Key: key, Level: &api.Level{Consistency: api.Consistency_ONE}, OmitValues: omitValues}
				if _, err := node.Get(ctx, get); err != nil {
					return err
				}
			}
		}
		return errors.New("the node has not noticed the corrupt block")
	})
}
