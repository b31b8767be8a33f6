package inspect

import (
	"fmt"
	"io"
	"strconv"
	"strings"

	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/lsm/ikey"
	"github.com/cambiumdb/cambium/internal/lsm/manifest"
)

// Family describes a column family.
type Family struct {
	ID         uint32 `json:"id"`
	Name       string `json:"name"`
	Comparator string `json:"comparator"`
}

// familiesOf returns nil if there is only the default family, in bytewise order.
func familiesOf(vs manifest.Versions) (out []Family) {
	if len(vs) == 1 && vs[0].Order == ikey.Bytewise {
		return nil
	}
	for _, v := range vs {
		out = append(out, Family{v.ID, v.Name, v.Order.Name()})
	}
	return out
}

func writeFamilies(l fieldList, families []Family) {
	for _, f := range families {
		l.line("column family", "%d %q, %s", f.ID, f.Name, f.Comparator)
	}
}

// FamilyNames lists the column families that an operation on a whole database has covered.
type FamilyNames []string

// FamilyNamesOf returns the names of the column families in dir. It returns nil if there is only
// the default family, or if the manifest cannot be read.
func FamilyNamesOf(dir string) (names FamilyNames) {
	set, err := manifest.Recover(vfs.OS(nil), dir, manifest.Options{})
	if err != nil {
		return nil
	}
	defer set.Close()
	vs := set.All()
	defer vs.Unref()
	if len(vs) == 1 {
		return nil
	}
	for _, v := range vs {
		names = append(names, v.Name)
	}
	return names
}

// WriteText writes one line, unless the list is empty.
func (n FamilyNames) WriteText(w io.Writer, _ Style) {
	if len(n) > 0 {
		fmt.Fprintf(w, "column families: %s\n", QuoteNames(n))
	}
}

// QuoteNames returns the quoted names, separated by commas. It abbreviates a long list.
func QuoteNames(names []string) string {
	const limit = 20
	if len(names) > limit {
		return fmt.Sprintf("%s and %d more", QuoteNames(names[:limit]), len(names)-limit)
	}
	quoted := make([]string, len(names))
	for i, name := range names {
		quoted[i] = strconv.Quote(name)
	}
	return strings.Join(quoted, ", ")
}
