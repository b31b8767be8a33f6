package ipfsstore

import (
	"bytes"
	"cmp"
	"context"
	"slices"
	"sync"

	ds "github.com/ipfs/go-datastore"
	"github.com/ipfs/go-datastore/query"

	"github.com/cambiumdb/cambium/engine"
)

// runQuery answers q from r. An iterator applies the prefix and an order by key, and package query
// applies the other clauses. runQuery and the results hold mu whenever they use r.
func runQuery(ctx context.Context, r reader, mu *sync.Mutex, q query.Query) (query.Results, error) {
	rest := query.Query{Filters: q.Filters, Offset: q.Offset, Limit: q.Limit}
	byKey, reverse := keyOrder(q.Orders)
	if !byKey {
		rest.Orders = q.Orders
	}
	opts := children(q.Prefix)
	opts.KeysOnly = q.KeysOnly && byKey && !slices.ContainsFunc(q.Filters, mayReadValue)

	s := &scan{ctx: ctx, query: q, keysOnly: opts.KeysOnly, reverse: reverse, mu: mu}
	if err := s.open(r, opts); err != nil {
		return nil, err
	}
	results := query.NaiveQueryApply(rest, query.ResultsFromIterator(q, query.Iterator{Next: s.next, Close: s.close}))
	if q.KeysOnly && !opts.KeysOnly {
		return withoutValues(results), nil
	}
	return results, nil
}

// children selects the keys below prefix: "/a" selects "/a/b", but neither "/a" nor "/ab".
func children(prefix string) *engine.IterOptions {
	if parent := ds.NewKey(prefix).String(); parent != "/" {
		return engine.Prefix([]byte(parent + "/"))
	}
	return &engine.IterOptions{}
}

// keyOrder reports whether a scan in key order satisfies orders, and in which direction. Keys are
// unique, so the orders after one by key have no effect.
func keyOrder(orders []query.Order) (ok, reverse bool) {
	if len(orders) == 0 {
		return true, false
	}
	switch orders[0].(type) {
	case query.OrderByKey, *query.OrderByKey:
		return true, false
	case query.OrderByKeyDescending, *query.OrderByKeyDescending:
		return true, true
	}
	return false, false
}

func mayReadValue(f query.Filter) bool {
	switch f.(type) {
	case query.FilterKeyCompare, *query.FilterKeyCompare, query.FilterKeyPrefix, *query.FilterKeyPrefix:
		return false
	}
	return true
}

func withoutValues(results query.Results) query.Results {
	return query.ResultsFromIterator(results.Query(), query.Iterator{
		Next: func() (query.Result, bool) {
			result, ok := results.NextSync()
			result.Value = nil
			return result, ok
		},
		Close: results.Close,
	})
}

// scan turns the positions of an iterator into query results.
type scan struct {
	ctx      context.Context
	query    query.Query
	keysOnly bool
	reverse  bool

	mu *sync.Mutex
	it *engine.Iterator // nil once the scan has ended
}

func (s *scan) open(r reader, opts *engine.IterOptions) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.it = r.NewIterator(opts); s.it.Err() != nil {
		return s.end()
	}
	return nil
}

// next returns the next entry. An error is the last result. next then closes the iterator itself,
// because query.Results.Rest does not.
func (s *scan) next() (query.Result, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.it == nil {
		return query.Result{}, false
	}
	cancelled := s.ctx.Err()
	if cancelled == nil && s.move() {
		entry := s.entry()
		if s.it.Err() == nil {
			return query.Result{Entry: entry}, true
		}
	}
	err := cmp.Or(s.end(), cancelled)
	return query.Result{Error: err}, err != nil
}

func (s *scan) move() bool {
	if s.reverse {
		return s.it.Prev()
	}
	return s.it.Next()
}

func (s *scan) entry() query.Entry {
	entry := query.Entry{Key: string(s.it.Key()), Value: bytes.Clone(s.it.Value()), Size: -1}
	if !s.keysOnly || s.query.ReturnsSizes {
		entry.Size = s.it.ValueSize()
	}
	if s.query.ReturnExpirations {
		entry.Expiration = s.it.Expiry()
	}
	return entry
}

func (s *scan) close() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.end()
}

// end closes the iterator if it is open, and returns its error. The caller must hold s.mu.
func (s *scan) end() error {
	it := s.it
	if it == nil {
		return nil
	}
	s.it = nil
	return it.Close()
}
