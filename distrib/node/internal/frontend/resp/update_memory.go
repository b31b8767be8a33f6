package resp

import (
	"cmp"
	"context"
	"slices"
	"time"
)

// sharedShortage is a shortage of a batch's working memory, which any of its updates could provide.
type sharedShortage struct{ shortageError }

func (e sharedShortage) Unwrap() error { return e.shortageError }

// borrowFrom returns a function that reserves memory with the claim of one update of a batch. It
// prefers the largest reservation, because a very large one can grow only while it is alone.
func borrowFrom(batch []*queuedUpdate) reserveFunc {
	lenders := slices.Clone(batch)
	slices.SortStableFunc(lenders, func(a, b *queuedUpdate) int {
		return cmp.Compare(b.memory.memory.reserved(), a.memory.memory.reserved())
	})
	return func(bytes int) error {
		i := slices.IndexFunc(lenders, func(u *queuedUpdate) bool { return u.memory.reserve(bytes) == nil })
		if i < 0 {
			return sharedShortage{shortageError(bytes)}
		}
		lenders[0], lenders[i] = lenders[i], lenders[0]
		return nil
	}
}

// awaitMemory waits until u or another update of the key has working memory. If u gets it,
// awaitMemory returns u and all other waiting updates, and the caller must queue them. If another
// update gets it, that one queues u, and the group is empty. The command of u must be the first of
// its pipeline.
func (q *updateQueues) awaitMemory(at location, u *queuedUpdate, bytes int) (group []*queuedUpdate, _ error) {
	m := u.memory.memory
	began := time.Now()
	stopped := make(chan struct{})
	ctx, cancel := context.WithCancel(m.server.closing)
	defer cancel()
	u.stopWaiting = func() {
		cancel()
		<-stopped
	}
	u.memory.shrink(0)
	q.addShort(at, u)
	err := m.grow(ctx, bytes)
	m.reservation.Force(m.claimed) // a failed wait gives up the reservation of the arguments
	// As in conn.applyAt, the wait does not count against the deadline of a new command.
	if !u.admitted {
		u.deadline = u.deadline.Add(time.Since(began))
	}
	close(stopped)
	others, found := q.removeShort(at, u, err == nil)
	if !found {
		return nil, nil
	}
	for _, other := range others {
		other.stopWaiting()
	}
	return append([]*queuedUpdate{u}, others...), err
}

func (q *updateQueues) addShort(at location, u *queuedUpdate) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.short == nil {
		q.short = map[location][]*queuedUpdate{}
	}
	q.short[at] = append(q.short[at], u)
}

// removeShort removes u from the updates that wait for memory, unless another update has taken it.
// If takeOthers is set, it then also removes and returns the others.
func (q *updateQueues) removeShort(at location, u *queuedUpdate, takeOthers bool) (others []*queuedUpdate, found bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	i := slices.Index(q.short[at], u)
	if i < 0 {
		return nil, false
	}
	q.short[at] = slices.Delete(q.short[at], i, i+1)
	if takeOthers || len(q.short[at]) == 0 {
		others = q.short[at]
		delete(q.short, at)
	}
	return others, true
}
