package power

import (
	"encoding/binary"

	"golang.org/x/sys/unix"
)

// This file has the part of <linux/fuse.h> that a loop device needs from its backing file. A FUSE
// library would become a requirement of the server's module.
const (
	fuseForget      = 2
	fuseGetattr     = 3
	fuseOpen        = 14
	fuseRead        = 15
	fuseWrite       = 16
	fuseFsync       = 20
	fuseInit        = 26
	fuseInterrupt   = 36
	fuseBatchForget = 42

	fuseDirectIO = 1
	fuseMaxWrite = 128 << 10
)

// fuseRequest is a fuse_in_header and a fuse_read_in or fuse_write_in.
type fuseRequest struct {
	Length, Opcode uint32
	Unique         uint64
	_              [32]byte
	Offset         int64
	Size           uint32
	_              [20]byte
}

type fuseOutHeader struct {
	Length uint32
	Error  int32
	Unique uint64
}

type fuseInitOut struct{ Major, Minor, _, _, _, MaxWrite uint32 }

type fuseOpenOut struct{ _, _, Flags, _ uint32 }

type fuseWriteOut struct{ Size, _ uint32 }

type fuseAttrOut struct {
	_           [24]byte
	Size        uint64
	_           [44]byte
	Mode, Links uint32
	_           [20]byte
}

// serveFUSE serves d as the only file of a FUSE connection, until that ends.
func serveFUSE(fd int, d *drive) {
	buffer := make([]byte, 2*fuseMaxWrite)
	for {
		n, err := unix.Read(fd, buffer)
		if err == unix.ENODEV {
			return
		}
		must(n, err)
		var request fuseRequest
		dataStart := must(binary.Decode(buffer, binary.NativeEndian, &request))
		header := fuseOutHeader{Unique: request.Unique}
		var body []byte
		switch request.Opcode {
		case fuseForget, fuseBatchForget, fuseInterrupt:
			continue
		case fuseInit:
			body = encode(fuseInitOut{Major: 7, Minor: 22, MaxWrite: fuseMaxWrite})
		case fuseGetattr:
			body = encode(fuseAttrOut{Size: driveBytes, Mode: unix.S_IFREG | 0o600, Links: 1})
		case fuseOpen:
			body = encode(fuseOpenOut{Flags: fuseDirectIO})
		case fuseRead:
			body = d.contents[request.Offset:][:request.Size]
		case fuseWrite:
			d.write(request.Offset, buffer[dataStart:n])
			body = encode(fuseWriteOut{Size: request.Size})
		case fuseFsync:
			d.barrier()
		default:
			header.Error = -int32(unix.ENOSYS)
		}
		header.Length = uint32(binary.Size(header) + len(body))
		_, _ = unix.Writev(fd, [][]byte{encode(header), body}) // the kernel may have abandoned the request
	}
}

func encode(v any) []byte { return must(binary.Append(nil, binary.NativeEndian, v)) }

// must is for the code that serves a drive, which cannot end the test in an orderly way.
func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}
