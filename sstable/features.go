package sstable

import (
	"encoding/hex"
	"strings"

	"github.com/cambiumdb/cambium/internal/base/corrupt"
	"github.com/cambiumdb/cambium/internal/lsm/ikey"
	"github.com/cambiumdb/cambium/sstable/block"
)

// These properties indicate features that RocksDB added after version 7.8.
const (
	propEmbeddedBlobs   = "rocksdb.embedded.blob.stats"
	propRestartInterval = "rocksdb.data.block.restart.interval" // in every table since RocksDB 11.0
)

// builtinManager is the name under which RocksDB's own compression algorithms are registered.
const builtinManager = "BuiltinV2"

// checkFeatures returns an error if the properties show that the table cannot be read. It reports
// an unsupported compression type at once, rather than at the first block that uses it.
func (r *Reader) checkFeatures() error {
	p := &r.props
	var known bool
	r.order, known = ikey.FindOrder(p.Comparator, r.opts.Orders)
	switch {
	case r.footer.version < minVersion && p.IndexValueIsDelta:
		return corrupt.Errorf(r.src.Name, r.src.Size-12, "footer has format_version %d, but the index has a later format", r.footer.version)
	case r.footer.version < minVersion:
		return unsupportedVersion(r.src.Name, r.footer.version)
	case !known:
		return unknownComparator(r.src.Name, *p)
	case p.IndexType > indexFirstKey:
		return unsupported(r.src.Name, "index type %d", p.IndexType)
	case p.ExternalVersion > ExternalVersion:
		return unsupported(r.src.Name, "external table version %d", p.ExternalVersion)
	case p.Compression == "Xpress" || p.Compression == "ZSTDNotFinal":
		return unsupported(r.src.Name, "compression type %s", p.Compression)
	case r.footer.version >= managerVersion && p.Compression != "":
		return r.decodeCompression()
	}
	return nil
}

// decodeCompression checks the compression property of format version 7, and replaces it with the
// names of the algorithms. The property has the form "MANAGER;TYPES;". TYPES has two hex digits for
// each compression type in the file.
func (r *Reader) decodeCompression() error {
	parts := strings.Split(r.props.Compression, ";")
	if len(parts) < 3 {
		return corrupt.Errorf(r.src.Name, -1, "compression property %q has too few fields", r.props.Compression)
	}
	if manager := parts[0]; manager != "" && manager != builtinManager {
		return unsupported(r.src.Name, "custom compression manager %q", manager)
	}
	types, err := hex.DecodeString(parts[1])
	if err != nil {
		return corrupt.Errorf(r.src.Name, -1, "compression property %q: %w", r.props.Compression, err)
	}
	if len(types) == 0 {
		types = []byte{byte(block.None)}
	}
	var names []string
	for _, t := range types {
		if err := block.Compression(t).CheckReadable(); err != nil {
			return corrupt.Wrap(r.src.Name, -1, err)
		}
		names = append(names, block.Compression(t).String())
	}
	r.props.Compression = strings.Join(names, ",")
	return nil
}

// Portable reports whether RocksDB 7.8 is certain to read the table. Later versions can use new
// block layouts with any format version.
func (r *Reader) Portable() bool {
	return r.footer.version <= writeVersion && !r.props.has(propRestartInterval) && !r.embedded
}

// unsupported returns an error for an intact table that uses the given feature.
func unsupported(file, format string, args ...any) error {
	return corrupt.Wrap(file, -1, corrupt.Unsupportedf(format, args...))
}

// ComparatorError is the error for a table whose comparator the caller has not supplied. It counts
// as an unsupported feature.
type ComparatorError struct {
	Properties Properties // of the table
	Err        error      // names the file and the comparator
}

// Error returns the message of e.Err.
func (e *ComparatorError) Error() string { return e.Err.Error() }

// Unwrap returns e.Err.
func (e *ComparatorError) Unwrap() error { return e.Err }

func unknownComparator(file string, p Properties) error {
	return &ComparatorError{p, unsupported(file, "comparator %s", p.Comparator)}
}

func unsupportedVersion(file string, version uint32) error {
	return unsupported(file, "format_version %d (supported versions are %d to %d)", version, minVersion, maxVersion)
}
