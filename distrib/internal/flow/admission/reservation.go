package admission

import "context"

// Reservation is the part of a Budget that one operation holds. Its methods take the total size
// that the operation needs, and do nothing if the reservation already covers that size. A copy of a
// Reservation replaces the original. The zero value is empty and can only be released.
type Reservation struct {
	budget *Budget
	claim
}

// Reservation returns an empty reservation.
func (b *Budget) Reservation() Reservation { return Reservation{budget: b} }

// Bytes returns the reserved size.
func (r *Reservation) Bytes() int { return r.bytes }

func (r *Reservation) covers(bytes int) bool { return bytes <= max(r.bytes, FreeBytes) }

// TryGrow reserves bytes and returns true, unless that would require waiting.
func (r *Reservation) TryGrow(bytes int) bool {
	if r.covers(bytes) {
		return true
	}
	to := claimOf(bytes)
	for b := r.budget; b != nil; b = b.parent {
		if !b.replace(r.claim, to, false) {
			r.budget.force(to, r.claim, b)
			return false
		}
	}
	r.claim = to
	return true
}

// Grow reserves bytes, and waits if necessary. pinned is the size of the memory that the operation
// occupies while it waits. Grow gives up the current reservation before it waits, so that two
// operations cannot wait for each other.
//
// If ctx ends or too many callers are waiting, Grow returns a *core.OverloadedError and leaves the
// reservation empty.
func (r *Reservation) Grow(ctx context.Context, bytes, pinned int) error {
	if r.TryGrow(bytes) {
		return nil
	}
	r.Release()
	to := claimOf(bytes)
	for b := r.budget; b != nil; b = b.parent {
		if err := b.acquire(ctx, to, pinned); err != nil {
			r.budget.force(to, claim{}, b)
			return err
		}
	}
	r.claim = to
	return nil
}

// Force reserves bytes even beyond the limit. It accounts for memory that is already in use and
// cannot be dropped, so that other operations wait for it.
func (r *Reservation) Force(bytes int) {
	if !r.covers(bytes) {
		r.budget.force(r.claim, claimOf(bytes), nil)
		r.claim = claimOf(bytes)
	}
}

// Split returns a reservation of the given size, and takes as much of it as possible from r.
func (r *Reservation) Split(bytes int) Reservation {
	part := r.budget.Reservation()
	if !part.covers(bytes) {
		part.claim = claim{min(bytes, r.bytes), r.class}
		r.bytes -= part.bytes
		part.Force(bytes)
	}
	return part
}

// Release returns the reserved bytes to the budget. The reservation can be used again.
func (r *Reservation) Release() {
	if r.bytes > 0 {
		r.budget.force(r.claim, claim{}, nil)
	}
	r.claim = claim{}
}

// force replaces a claim in b and in those of its ancestors that come before end.
func (b *Budget) force(from, to claim, end *Budget) {
	for ; b != end; b = b.parent {
		b.replace(from, to, true)
	}
}
