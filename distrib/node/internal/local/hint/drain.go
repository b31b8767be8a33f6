package hint

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/base/sched"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
)

// Router knows the nodes to which hints must go, as topology.Rebalancer does.
type Router interface {
	// CheckDelivery returns an error if the hint of key cannot be delivered now. The same then
	// holds for the following keys, up to the token whose high 64 bits are last.
	CheckDelivery(target uint64, key []byte) (last uint64, err error)
	// View pins the node's view while a page is read and delivered. A quarantine may discard a
	// record meanwhile, and its key may then be deleted. The pinned view keeps the record from
	// arriving after the tombstone has been reaped.
	View() (v *ring.View, release func())
}

// Drain passes the hints for node id to send in pages, and returns the number delivered. It deletes
// the records of a page after send returns nil, unless they have changed meanwhile. send must
// therefore not return nil until the records are durable elsewhere. If keep is not nil, it selects
// keys to leave for a later drain. router must not be nil.
//
// Drain skips the keys that fail Router.CheckDelivery or that send refuses because of damage or a
// full disk, and returns the first such error at the end. It stops at any other error, or when ctx
// is done. A later call continues with the remaining hints. Only one drain per target runs at a
// time.
func (h *Hints) Drain(ctx context.Context, id uint64, router Router, keep func(key []byte) bool, send func([]core.PageEntry) error) (sent int, err error) {
	t := h.ref(id)
	defer h.unref(t)
	if err := h.opts.Scheduler.Wait(ctx, t.idle, sched.Forever); err != nil {
		return 0, err
	}
	defer sched.Notify(t.idle)
	began := time.Now().UnixMilli() // any hint left at the end arrived after this
	d := &drainer{Hints: h, id: id, target: t, router: router, keep: keep, send: send}
	d.seek(0)
	for more := true; more; {
		if err := ctx.Err(); err != nil {
			return sent, err
		}
		if last, blocked := d.peek(); blocked {
			d.seek(last + 1)
			more = last < math.MaxUint64
			continue
		}
		page, err := d.deliverPage()
		if err != nil {
			return sent, fmt.Errorf("deliver hints to %s: %w", h.opts.NodeName(id), err)
		}
		sent += len(page.Entries)
		if err := h.opts.Pacer.Throttle(ctx, core.PageBytes(page.Entries)); err != nil {
			return sent, err
		}
		more = d.cursor.Advance(page.End)
	}
	if d.blocked != nil {
		return sent, fmt.Errorf("deliver hints to %s: %w", h.opts.NodeName(id), d.blocked)
	}
	if keep == nil {
		t.oldest.Store(max(began, t.oldest.Load()))
	}
	return sent, nil
}

// The limits on one page of a drain: the number of keys, and the bytes of keys and values.
const (
	drainKeys  = 256
	drainBytes = 1 << 20
)

// drainer is the state of one call of Drain.
type drainer struct {
	*Hints
	id     uint64
	target *target
	router Router
	keep   func(key []byte) bool
	send   func([]core.PageEntry) error

	cursor  core.KeysRequest // selects the next page
	blocked error            // the first error for a key that the drain has skipped
	refused int              // the number of keys that deliverEach has skipped
}

func (d *drainer) seek(token uint64) {
	d.cursor = core.KeysRequest{First: token, Last: math.MaxUint64, Content: core.ListRecords, Limit: drainKeys, Bytes: drainBytes}
}

// keeps reports whether the drain leaves key alone. Package reclaim deletes the orphans.
func (d *drainer) keeps(key []byte) bool {
	return d.opts.IsOrphan(key) || (d.keep != nil && d.keep(key))
}

// check calls Router.CheckDelivery unless the drain keeps key anyway, and records its error.
func (d *drainer) check(key []byte) (last uint64, blocked bool) {
	if d.keeps(key) {
		return 0, false
	}
	last, err := d.router.CheckDelivery(d.id, key)
	d.blocked = cmp.Or(d.blocked, err)
	return last, err != nil
}

// peek checks the next key. A retry then costs one seek per blocked range, however large it is.
func (d *drainer) peek() (last uint64, blocked bool) {
	found := errors.New("found")
	_ = d.target.Scan(d.cursor.First, math.MaxUint64, func(key []byte, _ core.Head) error {
		last, blocked = d.check(key)
		return found
	}) // deliverPage reports a failing store
	return last, blocked
}

// deliverPage reads, sends and deletes the next page. The result omits the keys that are kept or
// blocked.
func (d *drainer) deliverPage() (core.Page, error) {
	_, release := d.router.View()
	defer release()
	page, err := d.target.Keys(&d.cursor)
	page.Entries = slices.DeleteFunc(page.Entries, func(k core.PageEntry) bool {
		_, blocked := d.check(k.Key)
		return blocked || d.keeps(k.Key)
	})
	if err != nil || len(page.Entries) == 0 {
		return page, err
	}
	err = d.deliver(page.Entries)
	if mayAffectSomeKeys(err) {
		page.Entries, err = d.deliverEach(page.Entries)
	}
	return page, err
}

// deliver sends hints, and then deletes them.
func (d *drainer) deliver(entries []core.PageEntry) error {
	if err := d.send(entries); err != nil {
		return err
	}
	d.target.stats.delivered.Add(int64(len(entries)))
	return d.target.Copier.RemovePage(entries)
}

// mayAffectSomeKeys reports whether the other keys of a refused page may still be deliverable. They
// may lie outside the damage, or need no recipient whose disk is full.
func mayAffectSomeKeys(err error) bool {
	return errors.Is(err, core.ErrDamaged) || errors.Is(err, core.ErrDiskFull)
}

// deliverEach delivers hints one by one, and returns those that were accepted. It fails once more
// keys have been refused than fit in a page.
func (d *drainer) deliverEach(entries []core.PageEntry) (sent []core.PageEntry, _ error) {
	for i := range entries {
		switch err := d.deliver(entries[i : i+1]); {
		case err == nil:
			sent = append(sent, entries[i])
		case !mayAffectSomeKeys(err) || d.refused == drainKeys:
			return nil, err
		default:
			d.blocked = cmp.Or(d.blocked, err)
			d.refused++
		}
	}
	return sent, nil
}
