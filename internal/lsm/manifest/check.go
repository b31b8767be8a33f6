package manifest

import (
	"fmt"
)

// Check verifies the invariants that reads depend on and that RocksDB checks when it opens a
// database (force_consistency_checks in db/version_builder.cc):
//
//   - Each table appears once, and its smallest key and sequence number do not exceed its largest.
//   - L0 is ordered from newest to oldest, and the sequence numbers of its tables do not
//     interleave, unless epoch numbers give the order.
//   - On the other levels, each table ends before the next one starts.
//   - Every blob file has at least one live value, and no more garbage bytes than total bytes.
func (v *Version) Check() error {
	seen := make(map[uint64]int)
	for level, tables := range v.Levels {
		for _, t := range tables {
			if other, twice := seen[t.Num]; twice {
				return fmt.Errorf("table %06d is on both level %d and level %d", t.Num, other, level)
			}
			seen[t.Num] = level
			if v.Order.CompareKeys(t.Smallest, t.Largest) > 0 || t.SmallestSeq > t.LargestSeq {
				return fmt.Errorf("level %d: table %s has a lower bound above its upper bound", level, t)
			}
		}
	}
	if err := checkLevel0(v.Levels[0][:len(v.Levels[0])-v.spilled]); err != nil {
		return err
	}
	for level := 1; level < NumLevels; level++ {
		tables := v.Levels[level]
		for i := 1; i < len(tables); i++ {
			if a, b := tables[i-1], tables[i]; v.Order.CompareKeys(a.Largest, b.Smallest) >= 0 {
				return fmt.Errorf("level %d: tables overlap: %s does not end before %s starts", level, a, b)
			}
		}
	}
	return v.checkBlobs()
}

func checkLevel0(tables []*Table) error {
	order := newestFirst(tables)
	ranked := allHaveEpochs(tables)
	for i := 1; i < len(tables); i++ {
		newer, older := tables[i-1], tables[i]
		if order(newer, older) >= 0 {
			return fmt.Errorf("level 0: tables are out of order: %s is not newer than %s", newer, older)
		}
		disjoint := newer.endsBefore(older.Smallest.User) || older.endsBefore(newer.Smallest.User)
		if ranked && (newer.epoch() > older.epoch() || disjoint) {
			continue
		}
		if err := checkSeqOrder(newer, older); err != nil {
			return err
		}
	}
	return nil
}

// checkSeqOrder checks the sequence numbers of two adjacent L0 tables, using the rule of RocksDB
// 7.8. A table with a single sequence number may have been ingested, so that number may fall within
// the other table's range.
func checkSeqOrder(newer, older *Table) error {
	if s := older.SmallestSeq; s == older.LargestSeq {
		if s < newer.LargestSeq || s == 0 {
			return nil
		}
	} else if newer.SmallestSeq > older.SmallestSeq {
		return nil
	}
	return fmt.Errorf("level 0: the sequence numbers of two tables interleave: %s, %s", newer, older)
}

func (v *Version) checkBlobs() error {
	for num, b := range v.Blobs {
		switch {
		case num != b.Num:
			return fmt.Errorf("blob file %06d is indexed under the wrong number %06d", b.Num, num)
		case b.GarbageCount >= b.Count || b.GarbageBytes > b.Bytes:
			return fmt.Errorf("blob file is still in the tree but has no live data: %s", b)
		}
	}
	return nil
}
