package command

import (
	"slices"

	"github.com/cambiumdb/cambium/distrib"
)

// DefaultScanCount is the default of the option COUNT.
const DefaultScanCount = 10

// ScanOptions holds the options of SCAN and its variants for collections.
type ScanOptions struct {
	Pattern []byte
	Count   int64
	Type    *string // nil for any type
}

// ParseScanOptions parses the arguments that follow the cursor. The error is an Error.
func ParseScanOptions(args [][]byte, allowType bool) (o ScanOptions, err error) {
	o = ScanOptions{Pattern: []byte("*"), Count: DefaultScanCount}
	for option := range slices.Chunk(args, 2) {
		switch name := Name(option[0]); {
		case len(option) < 2:
			return o, ErrSyntax
		case name == "match":
			o.Pattern = option[1]
		case name == "type" && allowType:
			o.Type = new(Name(option[1]))
		case name == "count":
			if o.Count, err = ParseInt(option[1]); err != nil {
				return o, err
			}
			if o.Count < 1 {
				return o, ErrSyntax
			}
		default:
			return o, ErrSyntax
		}
	}
	return o, CheckPattern(o.Pattern)
}

// CheckPattern returns an Error if a pattern is too long for MatchGlob.
func CheckPattern(pattern []byte) error {
	if len(pattern) > 2*distrib.MaxKeyBytes {
		return Error("ERR the pattern exceeds the limit of 2048 bytes")
	}
	return nil
}
