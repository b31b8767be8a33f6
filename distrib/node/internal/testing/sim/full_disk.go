package sim

import (
	"context"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// space is the state of a node's disk. Each value refuses more writes than the one before.
type space uint8

const (
	ampleSpace  space = iota
	lowSpace          // only the headroom for clients is left, so copies and hints are refused
	reserveOnly       // new values are refused too
	noSpace           // another program has taken the reserve, so the store refuses every put
)

// fillDisk takes the free space of a node for some time. The node keeps running.
func (w *world) fillDisk(n *node, duration time.Duration) {
	n.space = max(n.space, space(1+w.rng.IntN(int(noSpace))))
	w.count("full disk", []string{lowSpace: "low space", reserveOnly: "only the reserve", noSpace: "no space"}[n.space])
	w.afterHold(2*duration, func() { n.space = ampleSpace })
}

// nodeDisk implements server.Disk.
type nodeDisk struct{ n *node }

func (d nodeDisk) Full() bool { return d.n.space >= reserveOnly }

func (nodeDisk) OnDelete() {}

func (nodeDisk) Compact(context.Context) error { return nil }

// admitBulk implements core.BulkGate.
func (n *node) admitBulk(_ int, write func() error) error {
	if n.space >= lowSpace {
		return core.ErrDiskFull
	}
	return write()
}
