// Package bulkdelete deletes the keys of a scan. It implements kvctl del --prefix, and is not part
// of the supported API.
//
//	list, err := bulkdelete.Scan(ctx, c, client.ScanOptions{Prefix: prefix})
//	defer list.Close()
//	err = list.Delete(ctx, bulkdelete.Options{})
//
// The scan ends before the first delete, and only the versions that it has found are deleted. A
// client that sees a deletion and then writes therefore does not lose that write.
//
// A List is not safe for concurrent use.
package bulkdelete

import (
	"bufio"
	"cmp"
	"context"
	"encoding/gob"
	"fmt"
	"io"
	"os"
	"sync"

	"golang.org/x/sync/errgroup"

	"github.com/cambiumdb/cambium/distrib/client"
)

// concurrency is the number of deletes in flight. They share fsyncs.
const concurrency = 64

// List holds the versions to delete, in a temporary file.
type List struct {
	Keys int64 // the number of keys

	client *client.Client
	file   *os.File // a listedKey for each key
}

// listedKey is a key with the context of the versions to delete.
type listedKey struct{ Key, Context []byte }

// Scan lists the versions that a scan finds. It always sets o.Repair, so that it misses no key that
// only a minority has deleted. The caller must close the list.
func Scan(ctx context.Context, c *client.Client, o client.ScanOptions) (*List, error) {
	file, err := os.CreateTemp("", "cambium-delete-")
	if err != nil {
		return nil, fmt.Errorf("create the list of keys: %w; set TMPDIR to a writable directory", err)
	}
	_ = os.Remove(file.Name()) // the open file stays usable
	l := &List{client: c, file: file}
	buffer := bufio.NewWriter(file)
	encoder := gob.NewEncoder(buffer)
	o.Repair = true
	err = c.Scan(ctx, o, func(item *client.Item) error {
		l.Keys++
		return encoder.Encode(listedKey{item.Key, item.Context})
	})
	if err = cmp.Or(err, buffer.Flush()); err != nil {
		l.Close()
		return nil, err
	}
	return l, nil
}

// Close frees the temporary file.
func (l *List) Close() { _ = l.file.Close() } // its contents are no longer needed

// Options configures Delete.
type Options struct {
	Level client.Level
	// LastWriteWins must be set for a namespace that ignores the context of an eventual delete.
	LastWriteWins bool
	// OnDelete, if not nil, receives the result of each successful delete, one at a time.
	OnDelete func(*client.Put)
}

// Delete deletes the listed versions. After an error, it may have deleted only some of them.
func (l *List) Delete(ctx context.Context, o Options) error {
	_, err := l.file.Seek(0, io.SeekStart)
	if err != nil {
		return err
	}
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(concurrency)
	var reporting sync.Mutex
	decoder := gob.NewDecoder(l.file)
	for range l.Keys {
		var k listedKey
		if err = cmp.Or(ctx.Err(), decoder.Decode(&k)); err != nil {
			break
		}
		g.Go(func() error {
			p, err := k.delete(ctx, l.client, o.Level, o.LastWriteWins || l.client.IsLinearizable(o.Level))
			if err == nil && p != nil && o.OnDelete != nil {
				reporting.Lock()
				defer reporting.Unlock()
				o.OnDelete(p)
			}
			return err
		})
	}
	return cmp.Or(g.Wait(), err)
}

// delete deletes the listed versions. Its result is nil if a swap finds them overwritten.
func (k listedKey) delete(ctx context.Context, c *client.Client, level client.Level, useSwap bool) (*client.Put, error) {
	if useSwap {
		switch swap, err := c.DeleteIf(ctx, k.Key, client.Expected{Context: k.Context}, client.SwapOptions{}); {
		case err != nil:
			return nil, err
		case swap.Swapped:
			return &client.Put{}, nil
		case len(swap.Current.Siblings) < 2:
			return nil, nil
		}
		level = client.Level{Strict: true} // only an eventual delete can spare a later sibling
	}
	return c.Delete(ctx, k.Key, client.DeleteOptions{Level: level, Context: k.Context})
}
