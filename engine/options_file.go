package engine

import (
	"bufio"
	"io"
	"strconv"
	"strings"

	"github.com/cambiumdb/cambium/internal/filename"
	"github.com/cambiumdb/cambium/internal/manifest"
	"github.com/cambiumdb/cambium/internal/vfs"
)

// checkOptionsFile reads the newest OPTIONS file that RocksDB left in dir, if there is one. It
// returns ErrUnsupported for a setting that this engine cannot honor. The engine never modifies
// OPTIONS files.
func checkOptionsFile(fs vfs.FS, dir string, names []string) error {
	newest, found := uint64(0), false
	for _, n := range names {
		if t, num, ok := filename.Parse(n); ok && t == filename.Options && num >= newest {
			newest, found = num, true
		}
	}
	if !found {
		return nil
	}
	path := filename.Path(dir, filename.Options, newest)
	b, err := readSmall(fs, path)
	if err != nil {
		return err
	}
	refuse := func(desc, advice string) error {
		return errorf(ErrUnsupported, "%s: %s: %s", filename.Base(filename.Options, newest), desc, advice)
	}
	section := ""
	sc := bufio.NewScanner(strings.NewReader(string(b)))
	sc.Buffer(nil, 1<<20)
	for sc.Scan() {
		line := strings.TrimSpace(sc.Text())
		if strings.HasPrefix(line, "[") {
			section = line
			if name, ok := strings.CutPrefix(line, `[CFOptions "`); ok && name != `default"]` {
				return refuse(`column family "`+strings.TrimSuffix(name, "]"), "only the default column family is supported; export the others with RocksDB")
			}
			continue
		}
		key, value, ok := strings.Cut(line, "=")
		if !ok {
			continue
		}
		inCF := strings.HasPrefix(section, "[CFOptions")
		switch {
		case inCF && key == "merge_operator" && !isNull(value) && !strings.Contains(value, ldbMergeOperator):
			return refuse("merge operator "+value, "merge operators are not supported; resolve the merges with RocksDB first")
		case inCF && key == "comparator" && value != bytewiseComparator:
			return refuse("comparator "+value, "only "+bytewiseComparator+" is supported")
		case inCF && key == "prefix_extractor" && !isNull(value):
			return refuse("prefix extractor "+value, "prefix extractors are not supported, because this engine does not write prefix filters; remove the option with RocksDB")
		case inCF && key == "compaction_style" && value != "kCompactionStyleLevel" && value != "kCompactionStyleUniversal":
			return refuse("compaction style "+value, "only level and universal are supported")
		case inCF && key == "num_levels":
			if n, err := strconv.Atoi(value); err == nil && n != manifest.NumLevels {
				return refuse("num_levels "+value, "only "+strconv.Itoa(manifest.NumLevels)+" is supported; set it with RocksDB")
			}
		case inCF && key == "cf_paths" && strings.Trim(value, "{}") != "":
			return refuse("cf_paths "+value, "tables must be in the database directory")
		case section == "[DBOptions]" && key == "wal_dir" && value != "" && strings.TrimSuffix(value, "/") != strings.TrimSuffix(dir, "/") && value != ".":
			if !sameDir(value, dir) {
				return refuse("wal_dir "+value, "WAL files must be in the database directory")
			}
		case section == "[DBOptions]" && key == "db_paths" && strings.Trim(value, "{}") != "":
			return refuse("db_paths "+value, "tables must be in the database directory")
		}
	}
	return sc.Err()
}

// ldbMergeOperator is tolerated because RocksDB's ldb tool records it in every database that it
// writes to, even if no merge is ever done. Tables and WALs that contain merge operands are
// rejected regardless of the OPTIONS file.
const ldbMergeOperator = "StringAppendOperator"

func isNull(value string) bool { return value == "" || value == "nullptr" || value == "{}" }

// sameDir reports whether RocksDB's wal_dir setting refers to the database directory. It compares
// only the last path elements, because the setting keeps the original path when a database is
// moved.
func sameDir(walDir, dir string) bool {
	base := func(s string) string {
		s = strings.TrimRight(s, "/")
		return s[strings.LastIndexByte(s, '/')+1:]
	}
	return base(walDir) == base(dir)
}

// readSmall returns the contents of a file, up to 1 MiB.
func readSmall(fs vfs.FS, path string) ([]byte, error) {
	f, err := fs.Open(path, vfs.Buffered)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return io.ReadAll(io.NewSectionReader(f, 0, 1<<20))
}

// writeSmall replaces the contents of an existing file. The write is neither atomic nor synced.
func writeSmall(fs vfs.FS, path string, content []byte) error {
	f, err := fs.OpenReadWrite(path, vfs.Buffered)
	if err != nil {
		return err
	}
	if _, err = f.WriteAt(content, 0); err == nil {
		err = f.Truncate(int64(len(content)))
	}
	if e := f.Close(); err == nil {
		err = e
	}
	return err
}
