package compaction

import (
	"cmp"
	"slices"

	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/lsm/manifest"
)

// Thresholds for blob garbage collection. The ratios are relative to the disk space of all blob
// files, unless stated otherwise.
const (
	// maxGarbageRatio is the share of garbage above which collection starts. It limits blob files
	// to 1/(1-maxGarbageRatio) times the size of the live values. A higher ratio copies fewer
	// values but uses more space. At 0.25, 1 GiB of values fits in 1.5 GiB, including the WAL.
	maxGarbageRatio = 0.25
	// urgentGarbageRatio is the share of garbage above which collection takes priority over the
	// policy's compactions.
	urgentGarbageRatio = 0.45
	// minL0BlobRatio is the share of blob bytes that L0 must reference before it is worth
	// compacting L0 to discover which values it has overwritten.
	minL0BlobRatio = 0.02
	// minReclaimFactor is the number of blob bytes that should be reclaimed for each byte of table
	// data that is rewritten only for garbage collection.
	minReclaimFactor = 8
	// mostlyLiveRatio is the live share of one blob file above which the file is collected only if
	// that is necessary to reach maxGarbageRatio.
	mostlyLiveRatio = 0.9
	// maxRelocateBytes limits the bytes of values that one plan copies, unless a single table
	// references more.
	maxRelocateBytes = 1 << 30
	// A blob file is sparse if less than sparseLiveRatio of its original size is live. Hole
	// punching leaves such files behind. They use little space, but each needs an inode and
	// metadata. They are collected once there are at least minSparseFiles and they make up more
	// than a quarter of all blob files.
	sparseLiveRatio = 1.0 / 16
	minSparseFiles  = 16
)

// Reclaimed maps a blob file number to the garbage that hole punching has freed in that file. A
// missing entry means that nothing has been freed.
type Reclaimed map[uint64]Holes

// Holes counts the bytes of one blob file that have been freed by hole punching (Punched) and that
// are waiting to be freed (Pending).
type Holes struct{ Punched, Pending uint64 }

// space returns the disk space that b uses and how much of it is garbage. Pending holes count as
// freed, up to a quarter of the file. A larger amount means that hole punching is not keeping up,
// so the excess counts as garbage.
func (g Reclaimed) space(b *manifest.Blob) (total, garbage uint64) {
	h := g[b.Num]
	reclaimed := min(h.Punched+min(h.Pending, b.Bytes/4), b.GarbageBytes)
	return b.Bytes - reclaimed, b.GarbageBytes - reclaimed
}

// sum is like space, for all blob files of v.
func (g Reclaimed) sum(v *manifest.Version) (total, garbage uint64) {
	for _, b := range v.Blobs {
		t, n := g.space(b)
		total += t
		garbage += n
	}
	return total, garbage
}

// ShouldPunchHoles reports whether the records of a blob file are large enough to be freed
// individually by hole punching. They must average at least four pages. Such a record contains at
// least three whole pages at any alignment. Smaller records would free a smaller share of their
// space and fragment the file more.
func ShouldPunchHoles(b *manifest.Blob) bool { return b != nil && b.Bytes >= 4*vfs.HoleUnit*b.Count }

// blobUsage summarizes which tables of a version reference which blob files.
type blobUsage struct {
	reclaimed      Reclaimed
	total, garbage uint64 // disk space of all blob files, and the garbage within it
	// Blob bytes referenced from L0; the garbage they cause is not known yet.
	l0Bytes       uint64
	inL0          map[uint64]bool              // blob files that L0 references
	l0UnknownFrom uint64                       // L0 may reference any blob file with this number or higher
	referrers     map[uint64][]*manifest.Table // blob file number -> tables below L0 that reference it
	unknownRefs   []*manifest.Table            // tables below L0 that do not list their references
}

func newBlobUsage(v *manifest.Version, reclaimed Reclaimed) *blobUsage {
	u := &blobUsage{reclaimed: reclaimed, inL0: make(map[uint64]bool), l0UnknownFrom: ^uint64(0), referrers: make(map[uint64][]*manifest.Table)}
	u.total, u.garbage = reclaimed.sum(v)
	for level, tables := range v.Levels {
		for _, t := range tables {
			switch {
			case t.OldestBlob == 0:
			case level == 0 && !t.Stats.BlobRefsKnown:
				u.l0UnknownFrom = min(u.l0UnknownFrom, t.OldestBlob)
				if b := v.Blobs[t.OldestBlob]; b != nil {
					u.l0Bytes += b.Bytes
				}
			case level == 0:
				for _, r := range t.Stats.BlobRefs {
					u.inL0[r.Num] = true
					u.l0Bytes += r.Bytes
				}
			case !t.Stats.BlobRefsKnown:
				u.unknownRefs = append(u.unknownRefs, t)
			default:
				for _, r := range t.Stats.BlobRefs {
					u.referrers[r.Num] = append(u.referrers[r.Num], t)
				}
			}
		}
	}
	return u
}

// referrersOf returns the tables below L0 that reference, or may reference, blob file num.
func (u *blobUsage) referrersOf(num uint64) []*manifest.Table {
	tables := u.referrers[num]
	for _, t := range u.unknownRefs {
		if t.OldestBlob <= num {
			tables = append(tables[:len(tables):len(tables)], t)
		}
	}
	return tables
}

// exceeds reports whether n is more than the given ratio of total.
func exceeds(n, total uint64, ratio float64) bool { return float64(n) > ratio*float64(total) }

// BlobGCUrgent reports whether the blob files hold so much garbage that collecting it should take
// priority over the policy's compactions.
func BlobGCUrgent(v *manifest.Version, reclaimed Reclaimed) bool {
	total, garbage := reclaimed.sum(v)
	return exceeds(garbage, total, urgentGarbageRatio)
}

// BlobGCDebt estimates the bytes of values that the plans from PickBlobGC still have to write.
func BlobGCDebt(v *manifest.Version, reclaimed Reclaimed) int64 {
	total, garbage := reclaimed.sum(v)
	return int64(max(0, float64(garbage)-maxGarbageRatio*float64(total)))
}

// PickBlobGC returns a plan that reclaims the space of overwritten or deleted values in blob files,
// or nil if there is too little garbage. It is pure, and learns blob references only from table
// statistics.
//
// A value is known to be garbage only after a compaction has merged its entry with a newer one. So
// if L0 may have overwritten enough values, and compacting it is cheap relative to the values that
// it references, the plan compacts L0.
//
// Otherwise the plan rewrites tables within their level and relocates the live values of the blob
// files with the lowest live share. It selects enough files to bring the garbage down to a quarter
// of the total. Once the last table that references such a file is rewritten, the manifest drops
// the file. Repeatedly picking and running plans therefore terminates.
func PickBlobGC(v *manifest.Version, reclaimed Reclaimed, busy *Reservations, o Options) *Plan {
	if len(v.Blobs) == 0 {
		return nil
	}
	o = o.withDefaults()
	u := newBlobUsage(v, reclaimed)
	if exceeds(u.garbage+u.l0Bytes, u.total, maxGarbageRatio) && exceeds(u.l0Bytes, u.total, minL0BlobRatio) {
		if plan := planL0Merge(v, u, false); plan != nil && busy.canReserve(plan) {
			return plan
		}
	}
	relocate, referrers := u.chooseFiles(v)
	if len(relocate) == 0 {
		if plan := planL0Merge(v, u, true); plan != nil && exceeds(u.garbage, u.total, maxGarbageRatio) && busy.canReserve(plan) {
			return plan
		}
		return nil
	}
	return planRelocation(v, busy, relocate, referrers, maxInputFiles*o.TargetFileBytes)
}

// planL0Merge returns a plan that compacts the oldest L0 table together with the tables that
// overlap it. It returns nil if L0 references no blobs. Unless force is true, it also returns nil
// if the plan is expensive relative to the blob bytes that L0 references.
func planL0Merge(v *manifest.Version, u *blobUsage, force bool) *Plan {
	l0 := v.Levels[0]
	if u.l0Bytes == 0 || len(l0) == 0 {
		return nil
	}
	plan := planPushDown(v, 0, len(l0)-1, reasonBlobGC)
	if len(plan.Inputs) == 1 && len(plan.Inputs[0].Tables) == 1 && !force {
		return nil // the table overlaps no other, so it has overwritten nothing
	}
	if !force && uint64(plan.Bytes())*minReclaimFactor > u.l0Bytes {
		return nil
	}
	return plan
}

// chooseFiles returns the numbers of the blob files to collect and of the tables that must be
// rewritten to collect them.
func (u *blobUsage) chooseFiles(v *manifest.Version) (relocate map[uint64]bool, referrers map[uint64]bool) {
	files := u.candidates(v)
	relocate, referrers = make(map[uint64]bool), make(map[uint64]bool)
	freed, cost := uint64(0), uint64(0)
	collect := func(b *manifest.Blob) {
		relocate[b.Num] = true
		_, garbage := u.reclaimed.space(b)
		freed += garbage
		for _, t := range u.referrersOf(b.Num) {
			if !referrers[t.Num] {
				referrers[t.Num] = true
				cost += t.Size
			}
		}
	}
	for _, b := range excessSparseFiles(files, len(v.Blobs)) {
		collect(b)
	}
	if !exceeds(u.garbage, u.total, maxGarbageRatio) {
		return relocate, referrers
	}
	for _, b := range files {
		stillOver := exceeds(u.garbage-freed, u.total-freed, maxGarbageRatio)
		if !stillOver && (freed >= minReclaimFactor*cost || u.liveRatio(b) > mostlyLiveRatio) {
			break
		}
		if !relocate[b.Num] {
			collect(b)
		}
	}
	return relocate, referrers
}

// candidates returns the blob files that contain garbage and are referenced only by tables below
// L0, in ascending order of liveRatio.
func (u *blobUsage) candidates(v *manifest.Version) (files []*manifest.Blob) {
	for num, b := range v.Blobs {
		if b.GarbageBytes > 0 && !u.inL0[num] && num < u.l0UnknownFrom && len(u.referrersOf(num)) > 0 {
			files = append(files, b)
		}
	}
	slices.SortFunc(files, func(a, b *manifest.Blob) int {
		if c := cmp.Compare(u.liveRatio(a), u.liveRatio(b)); c != 0 {
			return c
		}
		return cmp.Compare(a.Num, b.Num)
	})
	return files
}

// liveRatio returns the share of the file's disk space that holds live values.
func (u *blobUsage) liveRatio(b *manifest.Blob) float64 {
	total, garbage := u.reclaimed.space(b)
	return 1 - float64(garbage)/float64(max(1, total))
}

// excessSparseFiles returns the sparse files among files if there are too many of them, and nil
// otherwise. all is the total number of blob files.
func excessSparseFiles(files []*manifest.Blob, all int) (sparse []*manifest.Blob) {
	for _, b := range files {
		if float64(b.Bytes-b.GarbageBytes) < sparseLiveRatio*float64(b.Bytes) {
			sparse = append(sparse, b)
		}
	}
	if len(sparse) < minSparseFiles || 4*len(sparse) <= all {
		return nil
	}
	return sparse
}

// planFirstFiles calls planRelocation for as many of the first files as have at most liveBytes of
// live values, and for at least one. The plan rewrites up to tableBytes of tables.
func (u *blobUsage) planFirstFiles(v *manifest.Version, busy *Reservations, files []*manifest.Blob, liveBytes, tableBytes int64) *Plan {
	relocate, referrers := make(map[uint64]bool), make(map[uint64]bool)
	for i, b := range files {
		liveBytes -= int64(b.Bytes - b.GarbageBytes)
		if i > 0 && liveBytes < 0 {
			break
		}
		relocate[b.Num] = true
		for _, t := range u.referrersOf(b.Num) {
			referrers[t.Num] = true
		}
	}
	return planRelocation(v, busy, relocate, referrers, tableBytes)
}

// planRelocation returns a plan that rewrites up to maxBytes of adjacent, unreserved tables that
// are in referrers, or nil if there are none. The plan relocates the values of the blob files in
// relocate.
func planRelocation(v *manifest.Version, busy *Reservations, relocate, referrers map[uint64]bool, maxBytes int64) *Plan {
	for level := bottom; level > 0; level-- {
		if plan := planRelocationIn(v, busy, level, relocate, referrers, maxBytes); plan != nil {
			return plan
		}
	}
	return nil
}

// planRelocationIn is like planRelocation, for the first such tables of one level.
func planRelocationIn(v *manifest.Version, busy *Reservations, level int, relocate, referrers map[uint64]bool, maxBytes int64) *Plan {
	tables := v.Levels[level]
	for i := 0; i < len(tables); i++ {
		if !referrers[tables[i].Num] || busy.isReserved(level, tables[i]) {
			continue
		}
		j, size, moved := i, int64(0), uint64(0)
		for j < len(tables) && referrers[tables[j].Num] && !busy.isReserved(level, tables[j]) {
			size += int64(tables[j].Size)
			for _, r := range tables[j].Stats.BlobRefs {
				if relocate[r.Num] {
					moved += r.Bytes
				}
			}
			if j > i && (size > maxBytes || moved > maxRelocateBytes) {
				break
			}
			j++
		}
		first, end := cleanCut(tables, i, j)
		plan := newPlan(v, Input{level, tables[first:end]}, level, reasonBlobGC)
		plan.RelocateBlobs = relocate
		if busy.canReserve(plan) {
			return plan
		}
	}
	return nil
}
