package workload

import (
	"strings"

	"github.com/cambiumdb/cambium/internal/base/splitmix"
	"github.com/cambiumdb/cambium/internal/tool/cli"
)

// insertEvery is the size of a block of operations that contains exactly one insert, at a random
// position. This makes the number of records before operation i a function of i.
const insertEvery = 20

// maxScan is the maximum scan length of workload E. Lengths are uniform in [1, maxScan].
const maxScan = 100

// YCSBLoad writes the initial records of the YCSB workloads in record order. Since the keys are
// hashed, they arrive in random order.
var YCSBLoad = &Workload{
	Name: "ycsb-load", Fill: true, Writes: true, Hashed: true, opsDivisor: 1,
	About: "write every record once",
	at:    func(s *Stream, i int64) Action { return Action{Kind: ActionPut, Key: i % s.Keys} },
}

// YCSB returns the core workloads A to F.
func YCSB() []*Workload {
	mixed := func(read, other ActionKind, reads float64) func(s *Stream, i int64) Action {
		return func(s *Stream, i int64) Action {
			x := splitmix.At(s.salt, i)
			a := Action{Kind: read, Key: s.zipfKey(x, s.Keys)}
			if uniform(splitmix.Mix(x+splitmix.Gamma)) >= reads {
				a.Kind, a.Version = other, splitmix.Mix(x)|1
			}
			return a
		}
	}
	return []*Workload{
		{
			Name: "ycsb-a", Writes: true, Hashed: true, opsDivisor: 1,
			About: "50 % reads, 50 % updates of whole values; zipfian",
			at:    mixed(ActionGet, ActionPut, 0.5),
		},
		{
			Name: "ycsb-b", Writes: true, Hashed: true, opsDivisor: 1,
			About: "95 % reads, 5 % updates; zipfian",
			at:    mixed(ActionGet, ActionPut, 0.95),
		},
		{
			Name: "ycsb-c", Hashed: true, opsDivisor: 1,
			About: "reads only; zipfian",
			at:    mixed(ActionGet, ActionGet, 1),
		},
		{
			Name: "ycsb-d", Writes: true, Hashed: true, opsDivisor: 1, Inserts: true,
			About: "95 % reads of the latest records, 5 % inserts",
			at: func(s *Stream, i int64) Action {
				x := splitmix.At(s.salt, i)
				n, insert := s.recordsBefore(i)
				if insert {
					return Action{Kind: ActionInsert, Key: n}
				}
				z := newZipfian(n, zetaSum(n))
				return Action{Kind: ActionGet, Key: n - 1 - z.rank(uniform(x))}
			},
		},
		{
			Name: "ycsb-e", Writes: true, Hashed: true, opsDivisor: 10, Inserts: true,
			About: "95 % scans of 1 to 100 records from a zipfian start key, 5 % inserts",
			at: func(s *Stream, i int64) Action {
				x := splitmix.At(s.salt, i)
				n, insert := s.recordsBefore(i)
				if insert {
					return Action{Kind: ActionInsert, Key: n}
				}
				// Like YCSB, draw from all records that will ever exist, and draw again if the
				// record has not been inserted yet.
				key := s.zipfKey(x, s.capacity)
				for y := x; key >= n; {
					y = splitmix.Mix(y + splitmix.Gamma)
					key = s.zipfKey(y, s.capacity)
				}
				return Action{Kind: ActionScan, Key: key, Limit: 1 + int(splitmix.Below(splitmix.Mix(x^splitmix.Gamma), maxScan))}
			},
		},
		{
			Name: "ycsb-f", Writes: true, Hashed: true, opsDivisor: 1,
			About: "50 % reads, 50 % read-modify-writes; zipfian",
			at:    mixed(ActionGet, ActionModify, 0.5),
		},
	}
}

// FindYCSB looks up YCSB workloads by letter, such as "A" or "b,c". It returns a *cli.UsageError
// for an unknown letter.
func FindYCSB(names ...string) ([]*Workload, error) {
	var out []*Workload
	for _, name := range SplitList(strings.Join(names, ",")) {
		found := false
		for _, w := range YCSB() {
			if strings.EqualFold("ycsb-"+name, w.Name) {
				out, found = append(out, w), true
			}
		}
		if !found {
			return nil, cli.Usagef("unknown YCSB workload %q: want one of A, B, C, D, E, F", name)
		}
	}
	if out == nil {
		return nil, cli.Usagef("no workload given: try A,B,C,D,E,F")
	}
	return out, nil
}

// zipfKey maps the random bits x to a record number in [0, items).
func (s *Stream) zipfKey(x uint64, items int64) int64 { return s.zipf.item(x, items) }

// recordsBefore returns the number of records that exist once all operations before i have
// completed, and reports whether operation i is an insert.
func (s *Stream) recordsBefore(i int64) (n int64, insert bool) {
	block, index := i/insertEvery, i%insertEvery
	at := splitmix.Below(splitmix.At(s.salt^splitmix.Gamma, block), insertEvery)
	n = s.Keys + block
	if index > at {
		n++
	}
	return n, index == at
}

// HashedKeySize is the minimum size of a hashed key, which has 16 hexadecimal digits.
const HashedKeySize = 16

// AppendHashedKey appends the key of a YCSB record to dst. The key is a hash of the record number
// in hexadecimal, zero-padded to size bytes. Consecutive records therefore scatter over the key
// space. No two records have the same key.
func AppendHashedKey(dst []byte, size int, record int64) []byte {
	at := len(dst)
	for range size {
		dst = append(dst, '0')
	}
	for i, h := at+size-1, RecordHash(record); i >= at && h > 0; i-- {
		dst[i] = "0123456789abcdef"[h&15]
		h >>= 4
	}
	return dst
}

// RecordHash returns the number that AppendHashedKey formats. It is a bijection.
func RecordHash(record int64) uint64 {
	return splitmix.Mix(uint64(record)*splitmix.Gamma + splitmix.Gamma)
}
