package importer

import (
	"hash/crc32"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// backupFile is an entry in the meta file of a BackupEngine backup.
type backupFile struct {
	path   string            // relative to the backup directory
	fields map[string]string // such as crc32 and size
}

// openBackup checks the files of a backup, and presents them in the view as a database.
func openBackup(j *job) (*source, error) {
	id, err := j.chooseBackup()
	if err != nil {
		return nil, err
	}
	j.result.Backup = id
	name := filepath.Join("meta", strconv.Itoa(id))
	text, err := os.ReadFile(filepath.Join(j.from, name))
	if err != nil {
		return nil, err
	}
	files, err := parseBackupMeta(name, string(text))
	if err != nil {
		return nil, err
	}
	for _, f := range files {
		if err := j.checkBackupFile(f); err != nil {
			return nil, err
		}
		if name := f.restoredName(); isOptionsFile(name) { // the backup has the files of any wal_dir
			err = copyOptions(filepath.Join(j.from, f.path), filepath.Join(j.view, name))
		} else {
			err = j.link(f.path, name)
		}
		if err != nil {
			return nil, err
		}
		j.bar.Add(1)
	}
	return j.openNative(j.view)
}

func (j *job) chooseBackup() (int, error) {
	var ids []int
	for _, name := range j.sourceFiles("meta/*") {
		if id, err := strconv.Atoi(filepath.Base(name)); err == nil {
			ids = append(ids, id)
		}
	}
	slices.Sort(ids)
	switch {
	case len(ids) == 0:
		return 0, invalidf("the directory has no complete backup")
	case j.Backup == 0:
		return ids[len(ids)-1], nil
	case !slices.Contains(ids, j.Backup):
		return 0, invalidf("there is no backup %d: the backups are %v", j.Backup, ids)
	}
	return j.Backup, nil
}

// parseBackupMeta parses a meta file of schema version 1 or 2. Its lines are:
//
//	schema_version 2.x     (only in version 2)
//	TIMESTAMP
//	SEQUENCE-NUMBER
//	FIELD VALUE            (any number)
//	NUMBER-OF-FILES
//	PATH [FIELD VALUE]...  (one for each file)
//	// FOOTER              (optional, followed by more fields)
//
// A reader must understand the fields whose names start with "ni::", and may ignore the others.
func parseBackupMeta(name, text string) (files []backupFile, _ error) {
	if m := regexp.MustCompile(`^schema_version ([3-9]|\d\d)\S*|\sni::\S+`).FindString(text); m != "" {
		return nil, unsupportedf("%s has %q, which is not supported: restore the backup with RocksDB", name, strings.TrimSpace(m))
	}
	m := regexp.MustCompile(`^(?:schema_version .*\n)?\d+\n\d+\n(?:\D.*\n)*(\d+)\n((?s).*)`).FindStringSubmatch(text)
	if m == nil {
		return nil, damagedf("%s is not a valid meta file", name)
	}
	list, _, _ := strings.Cut(m[2], "// FOOTER\n")
	for line := range strings.Lines(list) {
		words := strings.Fields(line)
		if len(words)%2 == 0 || !filepath.IsLocal(words[0]) {
			return nil, damagedf("%s has the invalid line %q", name, line)
		}
		f := backupFile{path: words[0], fields: map[string]string{}}
		for field := range slices.Chunk(words[1:], 2) {
			f.fields[field[0]] = field[1]
		}
		files = append(files, f)
	}
	if strconv.Itoa(len(files)) != m[1] {
		return nil, damagedf("%s lists %d files, want %s", name, len(files), m[1])
	}
	return files, nil
}

// restoredName returns the file's name in a database. The name of a file in shared_checksum has a
// suffix between the number and the extension.
func (f backupFile) restoredName() string {
	name := filepath.Base(f.path)
	if number, _, ok := strings.Cut(name, "_"); ok && filepath.Dir(f.path) == "shared_checksum" {
		return number + filepath.Ext(name)
	}
	return name
}

// checkBackupFile compares a file with the checksum and the size, if the meta file has them.
func (j *job) checkBackupFile(f backupFile) error {
	crc := crc32.New(castagnoli)
	size, err := j.readChunks(filepath.Join(j.from, f.path), func(chunk []byte, _ int64) error {
		_, err := crc.Write(chunk)
		return err
	})
	if err != nil {
		return err
	}
	for field, got := range map[string]int64{"crc32": int64(crc.Sum32()), "size": size} {
		if want, ok := f.fields[field]; ok && want != strconv.FormatInt(got, 10) {
			return damagedf("%s has %s %d, but backup %d recorded %s", f.path, field, got, j.result.Backup, want)
		}
	}
	return nil
}
