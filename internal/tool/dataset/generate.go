package dataset

import (
	"fmt"
	"io"
	"strings"
	"sync/atomic"

	"github.com/cambiumdb/cambium/internal/base/splitmix"
)

// Generate returns a synthetic data set of n pairs that resembles a Linux distribution's package
// index. The keys are unique, arrive in random order and look like "mail-amber-dev/2.4.1-3/amd64".
// The values are 200 to 2,000 bytes of structured text. The same seed yields the same pairs.
func Generate(n int64, seed uint64) Source {
	return &generated{n: n, salt: splitmix.Salt(seed, "pairs"), order: splitmix.NewPermutation(max(1, n), splitmix.Salt(seed, "pairs order"))}
}

type generated struct {
	n     int64
	salt  uint64
	order splitmix.Permutation
	next  atomic.Int64
}

func (g *generated) Next() (Pair, error) {
	i := g.next.Load()
	if i >= g.n {
		return Pair{}, io.EOF
	}
	g.next.Store(i + 1)
	return g.pair(g.order.At(i)), nil
}

func (g *generated) Position() (done, total int64) { return g.next.Load(), g.n }

func (g *generated) Close() error { return nil }

var (
	genStems = strings.Fields("amber birch cedar dahlia elder fennel garnet hazel indigo juniper kestrel laurel " +
		"maple nettle onyx poplar quartz rowan sorrel tansy umber violet willow xenon yarrow zinnia")
	genPurposes = strings.Fields("archive audio backup codec compiler crypto daemon desktop editor font game graph image index kernel " +
		"mail media monitor net parser plot proxy queue render search shell solver sync table text theme video web")
	genSuffixes = []string{"", "-dev", "-doc", "-common", "-data", "-bin", "-utils", "-dbg"}
	genArches   = []string{"amd64", "all", "amd64", "arm64"}
	genSections = strings.Fields("admin comm database devel doc editors electronics games graphics libs mail math net science sound text utils video web")
	genWords    = strings.Fields("a fast small and complete tool for reading writing checking large files over the network with support of plugins themes " +
		"tables images its own language bindings headers examples manual pages shared library runtime static used by programs that need it")
)

// rng is a SplitMix64 generator.
type rng uint64

func (r *rng) intN(n int) int {
	*r += splitmix.Gamma
	return int(splitmix.Below(splitmix.Mix(uint64(*r)), int64(n)))
}

func (g *generated) pair(index int64) Pair {
	r := rng(splitmix.At(g.salt, index))
	// The name encodes the index in base len(genStems), which makes every key unique.
	name := genPurposes[r.intN(len(genPurposes))]
	for i := index; ; i /= int64(len(genStems)) {
		name += "-" + genStems[i%int64(len(genStems))]
		if i < int64(len(genStems)) {
			break
		}
	}
	source := name
	name += genSuffixes[r.intN(len(genSuffixes))]
	version := fmt.Sprintf("%d.%d.%d-%d", r.intN(9), r.intN(20), r.intN(30), 1+r.intN(6))
	arch := genArches[r.intN(len(genArches))]

	var b strings.Builder
	fmt.Fprintf(&b, "Package: %s\nSource: %s\nVersion: %s\nInstalled-Size: %d\nArchitecture: %s\nDepends: ",
		name, source, version, 20+r.intN(90000), arch)
	for i, n := 0, 1+r.intN(12); i < n; i++ {
		if i > 0 {
			b.WriteString(", ")
		}
		fmt.Fprintf(&b, "lib%s-%s%d (>= %d.%d)", genStems[r.intN(len(genStems))],
			genPurposes[r.intN(len(genPurposes))], r.intN(9), r.intN(5), r.intN(40))
	}
	b.WriteString("\nDescription:")
	for i, n := 0, 5+r.intN(40); i < n; i++ {
		b.WriteString(" " + genWords[r.intN(len(genWords))])
	}
	fmt.Fprintf(&b, "\nSection: %s\nPriority: optional\nFilename: pool/main/%s/%s_%s_%s.deb\nSize: %d\nSHA256: ",
		genSections[r.intN(len(genSections))], source, name, version, arch, 1000+r.intN(90000000))
	for range 4 {
		fmt.Fprintf(&b, "%016x", splitmix.Mix(uint64(r.intN(1<<30))+splitmix.At(g.salt, index)))
	}
	return Pair{Key: []byte(name + "/" + version + "/" + arch), Value: []byte(b.String())}
}
