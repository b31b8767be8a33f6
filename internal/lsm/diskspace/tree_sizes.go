package diskspace

import "github.com/cambiumdb/cambium/internal/lsm/manifest"

// TreeSizes summarizes the files of one or more column families, in bytes. The database keeps the
// sum up to date, so that a flush or a compaction need not visit the files of other families.
type TreeSizes struct {
	Stored       int64 // tables and live blob values
	Metadata     int64 // indexes and filters
	Manifest     int64 // an upper bound on the records that describe the files
	LargestTable int64
	LargestBlob  int64
}

// SizesOf returns the sizes of the files in v.
func SizesOf(v *manifest.Version) (s TreeSizes) {
	for _, level := range v.Levels {
		for _, t := range level {
			s.Stored += int64(t.Size)
			s.Metadata += int64(t.Stats.MetadataBytes)
			s.Manifest += 2 * int64(64+t.Smallest.Len()+t.Largest.Len())
			s.LargestTable = max(s.LargestTable, int64(t.Size))
		}
	}
	for _, b := range v.Blobs {
		s.Stored += int64(b.Bytes - b.GarbageBytes)
		s.Manifest += 64
		s.LargestBlob = max(s.LargestBlob, int64(b.Bytes-b.GarbageBytes))
	}
	return s
}
