package power

import (
	"flag"
	"math/rand/v2"
	"os"
	"slices"

	"golang.org/x/sys/unix"
)

const (
	driveBytes  = 16 << 30 // the image is sparse
	sectorBytes = 512
)

// physicalSectors holds the unit that a drive writes atomically under each file system. XFS refuses
// to mount if a cut has torn one of its directory blocks.
var physicalSectors = map[string]int{"ext4": sectorBytes, "xfs": 4096}

var atomicBytes = flag.Int64("atomic", sectorBytes, "with -drive, the size of a physical sector")

// A drive announces each command with one byte on its standard output, and then reads the state of
// the power from its standard input. All drives therefore lose power at the same instant.
const (
	writeCommand byte = iota
	barrierCommand
	powerOn
	powerOff
)

// drive is a drive with a volatile write cache. It lives in a child process for one round.
type drive struct {
	image    *os.File // the persistent sectors
	contents []byte   // a private mapping of image, with all writes applied
	cache    []extent // the writes since the last barrier
	random   *rand.Rand
}

type extent struct {
	offset int64
	data   []byte
}

func openDrive(path string, seed uint64) *drive {
	image := must(os.OpenFile(path, os.O_RDWR, 0))
	size := int(must(image.Stat()).Size())
	contents := must(unix.Mmap(int(image.Fd()), 0, size, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_NORESERVE))
	_ = unix.Madvise(contents, unix.MADV_RANDOM) // readahead would only fill the holes with zeros
	return &drive{image: image, contents: contents, random: rand.New(rand.NewPCG(seed, 0))}
}

func (d *drive) write(offset int64, data []byte) {
	copy(d.contents[offset:], data)
	if hasPower(writeCommand) {
		d.cache = append(d.cache, extent{offset, slices.Clone(data)})
	}
}

// barrier persists the cache. The first barrier without power persists only some of its sectors,
// and the cache stays empty from then on.
func (d *drive) barrier() {
	if !hasPower(barrierCommand) {
		d.cache = d.survivors()
	}
	for _, e := range d.cache {
		must(d.image.WriteAt(e.data, e.offset))
	}
	d.cache = nil
}

func (d *drive) survivors() (sectors []extent) {
	share := d.random.Float64()
	for _, e := range d.cache {
		survives := false
		for i := 0; i < len(e.data); i += sectorBytes {
			if i == 0 || (e.offset+int64(i))%*atomicBytes == 0 {
				survives = d.random.Float64() < share
			}
			if survives {
				sectors = append(sectors, extent{e.offset + int64(i), e.data[i : i+sectorBytes]})
			}
		}
	}
	return sectors
}

func hasPower(command byte) bool {
	message := []byte{command}
	must(os.Stdout.Write(message))
	must(os.Stdin.Read(message))
	return message[0] == powerOn
}
