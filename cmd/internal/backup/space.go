package backup

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/internal/base/zstd"
	"github.com/cambiumdb/cambium/internal/tool/cli"
)

// A sizeEstimate compresses its first sampleBytes, and then one in every sampleEvery blocks of that
// size.
const sampleBytes, sampleEvery = 1 << 20, 16

// sizeEstimate estimates the least disk space that one replica of some records needs. The sizes in
// the manifest are not a lower bound, because they include overwritten, expired and unselected
// records.
type sizeEstimate struct {
	total               int64
	sampled, compressed int64
	sample              []byte // not compressed yet
}

func (s *sizeEstimate) add(key []byte, siblings []*api.BackupSibling) {
	for _, v := range siblings {
		if v.ExpiresMs != 0 && v.ExpiresMs <= time.Now().UnixMilli() {
			continue
		}
		s.total += int64(len(key) + len(v.Value))
		if s.sampled*sampleEvery <= s.total {
			s.sample = append(append(s.sample, key...), v.Value...)
		}
		if len(s.sample) >= sampleBytes {
			s.compress()
		}
	}
}

func (s *sizeEstimate) compress() {
	out, _ := zstd.Compress(nil, s.sample, 0, nil) // an error only lowers the estimate
	s.sampled += int64(len(s.sample))
	s.compressed += int64(min(len(out), len(s.sample)))
	s.sample = s.sample[:0]
}

func (s *sizeEstimate) bytes() int64 {
	s.compress()
	return int64(float64(s.total) * float64(s.compressed) / float64(max(1, s.sampled)))
}

// checkSpace returns an error if the inspected records cannot fit, however they are spread over the
// members. In any other case, the nodes stop the import when they run short of space.
func (r *restoration) checkSpace(ctx context.Context) error {
	var size, room, replicas int64
	for _, bytes := range r.bytes {
		size += bytes
	}
	var short []string
	for _, m := range r.caller.client.Members() {
		var node *api.PrepareResponse
		err := r.caller.callNode(ctx, m.GetName(), func(ctx context.Context, c api.BackupClient) (err error) {
			node, err = describe(ctx, c, r.opts.Timeout)
			return err
		})
		if err != nil || node.RoomBytes == nil || *node.RoomBytes >= size {
			room += size // a node stores at most one replica
			continue
		}
		room, replicas = room+*node.RoomBytes, int64(node.Replicas)
		short = append(short, fmt.Sprintf("%s has room for %s", m.GetName(), cli.Bytes(*node.RoomBytes)))
	}
	if room < replicas*size {
		return fmt.Errorf("not enough disk space: each replica of the data needs at least %s, but %s; add space, or restore fewer keys with --prefix",
			cli.Bytes(size), strings.Join(short, ", "))
	}
	return nil
}
