package topology

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// progressKey is the store key of the node's progress.
var progressKey = []byte{byte(core.SpaceMeta), 'm', 'o', 'v', 'e'}

// progress records how far a node is with a stage task, so that it can resume after a restart. It
// is stored as JSON, and the tags preserve the stored names.
type progress struct {
	Change string
	Stage  core.Stage
	Ranges []byte // bitmap of the finished ranges, least significant bit first
	Done   bool
	// Streamed is true if this store completed the stream stage of the change. It is false after
	// that stage if the node has since lost its store.
	Streamed bool `json:"Given"`
	// DeadRemovedEpoch is the latest core.Topology.DeadRemovedEpoch for which this node has marked
	// its ranges dirty.
	DeadRemovedEpoch uint64
	// Fence is the highest fence of the topologies that this node has adopted.
	Fence uint64
	// Moved sums the sizes of the finished ranges, each measured when it finished. The verify stage
	// sums them again in Verified, and replaces Moved with that sum at the end, because the node
	// may have lost data and received it again in between.
	Moved    dataSize
	Verified dataSize `json:"Found"`
}

// dataSize is a number of keys and the total size of those keys and their values.
type dataSize struct {
	Keys  int
	Bytes int64
}

func (a *dataSize) add(b dataSize) {
	a.Keys += b.Keys
	a.Bytes += b.Bytes
}

func loadProgress(s core.Store) (p progress, err error) {
	b, err := s.Get(progressKey)
	if errors.Is(err, core.ErrNotFound) {
		return progress{}, nil
	}
	if err == nil {
		err = json.Unmarshal(b, &p)
	}
	if err != nil {
		return progress{}, fmt.Errorf("load rebalancing progress: %w", err)
	}
	return p, nil
}

// save writes p to the store. Once p is durable, so is every earlier write to the store.
func (p *progress) save(s core.Store, sync core.Sync) error {
	b, err := json.Marshal(p)
	if err == nil {
		err = s.Apply([]core.Op{{Key: progressKey, Value: b}}, sync)
	}
	if err != nil {
		return fmt.Errorf("save rebalancing progress: %w", err)
	}
	return nil
}

// ForgetProgress makes the node that uses s repeat its transfers for the current change, because s
// may have lost some of the transferred data. The caller must call it before New.
func ForgetProgress(s core.Store) error {
	p, err := loadProgress(s)
	if err != nil {
		return err
	}
	p = progress{DeadRemovedEpoch: p.DeadRemovedEpoch, Fence: p.Fence}
	return p.save(s, core.SyncNow)
}

// beginStage resets p for the current stage of c, unless p already belongs to that stage.
func (p *progress) beginStage(c *core.Change) {
	if p.Change == c.ID && p.Stage == c.Stage {
		return
	}
	next := progress{Change: c.ID, Stage: c.Stage, DeadRemovedEpoch: p.DeadRemovedEpoch, Fence: p.Fence}
	if p.Change == c.ID {
		next.Moved = p.Moved
		next.Streamed = p.Streamed || (p.Stage == core.StageStream && p.Done)
	}
	*p = next
}

func (p *progress) isDone(i int) bool { return i/8 < len(p.Ranges) && p.Ranges[i/8]>>(i%8)&1 != 0 }

// markDone records that range i is finished, and adds its size to the total.
func (p *progress) markDone(i int, size dataSize) {
	if p.Stage == core.StageVerify {
		p.Verified.add(size)
	} else {
		p.Moved.add(size)
	}
	p.Ranges = slices.Clone(p.Ranges) // copy on write: a save may still be using the old slice
	for len(p.Ranges) <= i/8 {
		p.Ranges = append(p.Ranges, 0)
	}
	p.Ranges[i/8] |= 1 << (i % 8)
}

// finish records that the stage task is complete.
func (p *progress) finish() {
	p.Done = true
	if p.Stage == core.StageVerify {
		p.Moved = p.Verified
	}
}

// countDone returns how many of the first n ranges are finished.
func (p *progress) countDone(n int) (done int) {
	for i := range n {
		if p.isDone(i) {
			done++
		}
	}
	return done
}
