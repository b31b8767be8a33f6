package engine

import "github.com/cambiumdb/cambium/internal/lsm/manifest"

// treeSizes summarizes the files of one or more column families, in bytes. The database keeps the
// sum up to date, so that a flush or a compaction need not visit the files of other families.
type treeSizes struct {
	stored       int64 // tables and live blob values
	metadata     int64 // indexes and filters
	manifest     int64 // an upper bound on the records that describe the files
	largestTable int64
	largestBlob  int64
}

func sizesOf(v *manifest.Version) (s treeSizes) {
	for _, level := range v.Levels {
		for _, t := range level {
			s.stored += int64(t.Size)
			s.metadata += int64(t.Stats.MetadataBytes)
			s.manifest += 2 * int64(64+t.Smallest.Len()+t.Largest.Len())
			s.largestTable = max(s.largestTable, int64(t.Size))
		}
	}
	for _, b := range v.Blobs {
		s.stored += int64(b.Bytes - b.GarbageBytes)
		s.manifest += 64
		s.largestBlob = max(s.largestBlob, int64(b.Bytes-b.GarbageBytes))
	}
	return s
}

// sumSizes updates s.sizes from the sizes of the families. The caller must hold DB.mu.
func (s *familySet) sumSizes() {
	sum := new(treeSizes)
	for _, f := range s.all() {
		sum.stored += f.sizes.stored
		sum.metadata += f.sizes.metadata
		sum.manifest += f.sizes.manifest
		sum.largestTable = max(sum.largestTable, f.sizes.largestTable)
		sum.largestBlob = max(sum.largestBlob, f.sizes.largestBlob)
	}
	s.sizes.Store(sum)
}
