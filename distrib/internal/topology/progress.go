package topology

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	"github.com/cambiumdb/cambium/distrib/internal/core"
)

// progressKey is where a node keeps how far it is.
var progressKey = []byte{byte(core.SpaceMeta), 'm', 'o', 'v', 'e'}

// progress is how far a node is with its part in a stage of a change, so that it goes on there after a restart. It is
// kept as JSON.
type progress struct {
	Change string
	Stage  core.Stage
	Ranges []byte // a bit for each piece that is done, the lowest first
	Done   bool
	// Given is that the node was given all that it is to get, by the stage before this one or an earlier one: with this store, which it may
	// have lost since.
	Given bool
	// Dead is that the change takes out dead nodes, and what these may have known alone is to be compared once it is over.
	Dead bool
	// Moved is what the node had of the pieces that are done when they were. Where they are compared that is counted in Found, and replaces
	// Moved in the end: meanwhile the node may have lost something, and been given it again.
	Moved, Found amount
}

// amount of what a node has.
type amount struct {
	Keys  int
	Bytes int64
}

func (a *amount) add(b amount) {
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
		return progress{}, fmt.Errorf("progress of a change of owners: %w", err)
	}
	return p, nil
}

// save writes p. What the store was given before is durable once p is.
func (p *progress) save(s core.Store, sync core.Sync) error {
	b, err := json.Marshal(p)
	if err == nil {
		err = s.Apply([]core.Op{{Key: progressKey, Value: b}}, sync)
	}
	if err != nil {
		return fmt.Errorf("progress of change %s: %w", p.Change, err)
	}
	return nil
}

// of makes p that of a stage, unless it is already.
func (p *progress) of(c *core.Change) {
	if p.Change == c.ID && p.Stage == c.Stage {
		return
	}
	next := progress{Change: c.ID, Stage: c.Stage}
	if p.Change == c.ID {
		next.Moved = p.Moved
		next.Given = p.Given || p.Stage == core.StageStream && p.Done
	}
	*p = next
}

func (p *progress) has(i int) bool { return i/8 < len(p.Ranges) && p.Ranges[i/8]>>(i%8)&1 != 0 }

// mark notes that piece i is done, and what the node has of it.
func (p *progress) mark(i int, has amount) {
	if p.Stage == core.StageVerify {
		p.Found.add(has)
	} else {
		p.Moved.add(has)
	}
	p.Ranges = slices.Clone(p.Ranges) // it may be on its way to the store
	for len(p.Ranges) <= i/8 {
		p.Ranges = append(p.Ranges, 0)
	}
	p.Ranges[i/8] |= 1 << (i % 8)
}

// end notes that all is done.
func (p *progress) end() {
	if p.Done = true; p.Stage == core.StageVerify {
		p.Moved = p.Found
	}
}

// count is how many of n pieces are done.
func (p *progress) count(n int) (done int) {
	for i := range n {
		if p.has(i) {
			done++
		}
	}
	return done
}
