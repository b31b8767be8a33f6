package importer

import (
	"bytes"
	"encoding/binary"
	"os"
)

// The layout of a bbolt page. Numbers are in the byte order of the machine.
//
//	header          page ID (8 bytes), type (2), number of elements (2), overflow pages (4)
//	branch element  key position (4), key size (4), child page ID (8)
//	leaf element    flags (4), key position (4), key size (4), value size (4)
//	bucket value    root page ID (8), sequence number (8), and an inline page if the root is 0
//
// The elements follow the header. Their keys and values follow without gaps, and zeros fill the
// rest of the page. A position is relative to the start of its element.
const (
	boltHeaderLen  = 16 // the size of a header, of an element, and of the start of a bucket value
	boltBranchType = 1
	boltLeafType   = 2
	boltBucketFlag = 1
)

// boltPages checks the pages of a bbolt file before bbolt reads them. bbolt trusts their counts,
// sizes and page IDs, even in Tx.Check. A wrong one makes it skip or alter pairs, loop forever, or
// crash the process from another goroutine.
type boltPages struct {
	file     *os.File
	pageSize uint64
	seen     []bool // by page ID
}

// read returns a page with its overflow pages. It fails if any of them has been read before.
func (p *boltPages) read(id uint64) (page []byte, _ error) {
	for next, last := id, id; next <= last; next++ {
		if last >= uint64(len(p.seen)) || p.seen[next] {
			return nil, damagedf("page %d is beyond the end of the file or is used twice", id)
		}
		p.seen[next] = true
		page = append(page, make([]byte, p.pageSize)...)
		if _, err := p.file.ReadAt(page[(next-id)*p.pageSize:], int64(next*p.pageSize)); err != nil {
			return nil, err
		}
		last = id + uint64(binary.NativeEndian.Uint32(page[12:]))
	}
	if binary.NativeEndian.Uint64(page) != id {
		return nil, errBoltPage(id, "ID")
	}
	return page, nil
}

// checkFreelist checks that the list of free pages fits in its page.
func (p *boltPages) checkFreelist(id uint64) error {
	page, err := p.read(id)
	if err != nil {
		return err
	}
	count, ids := uint64(binary.NativeEndian.Uint16(page[10:])), page[boltHeaderLen:]
	if count == 0xffff { // the count is in place of the first ID
		count, ids = binary.NativeEndian.Uint64(ids), ids[8:]
	}
	if count > uint64(len(ids)/8) {
		return errBoltPage(id, "number of elements")
	}
	return nil
}

// checkTree checks a page and everything below it. Its keys must be at least lo, and less than hi
// unless hi is nil.
func (p *boltPages) checkTree(id uint64, lo, hi []byte) error {
	page, err := p.read(id)
	if err != nil {
		return err
	}
	return p.checkNode(id, page, lo, hi)
}

// checkNode is like checkTree for the contents of page id, or of an inline page in it.
func (p *boltPages) checkNode(id uint64, page, lo, hi []byte) error {
	elements, ok := parseBoltPage(page)
	if !ok {
		return errBoltPage(id, "layout")
	}
	for i, e := range elements {
		next := hi
		if i+1 < len(elements) {
			next = elements[i+1].key
		}
		var err error
		switch {
		case bytes.Compare(e.key, lo) < 0 || (next != nil && bytes.Compare(e.key, next) >= 0):
			err = errBoltPage(id, "key order")
		case e.child != 0:
			err = p.checkTree(e.child, e.key, next)
		case e.bucket == nil:
		case binary.NativeEndian.Uint64(e.bucket) == 0:
			err = p.checkNode(id, e.bucket[boltHeaderLen:], nil, nil)
		default:
			err = p.checkTree(binary.NativeEndian.Uint64(e.bucket), nil, nil)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func errBoltPage(id uint64, what string) error {
	return damagedf("page %d has an invalid %s", id, what)
}

// boltElement is an element of a branch page or a leaf page.
type boltElement struct {
	key    []byte
	child  uint64 // 0 in a leaf
	bucket []byte // the value, if it is a bucket
}

// parseBoltPage returns the elements of a page. ok is false unless they account for all its bytes.
func parseBoltPage(page []byte) (elements []boltElement, ok bool) {
	if len(page) < boltHeaderLen {
		return nil, false
	}
	order := binary.NativeEndian
	word := func(at uint64) uint64 { return uint64(order.Uint32(page[at:])) }
	kind, count := order.Uint16(page[8:]), uint64(order.Uint16(page[10:]))
	end, size := (1+count)*boltHeaderLen, uint64(len(page))
	if end > size || (kind != boltLeafType && (kind != boltBranchType || count == 0)) {
		return nil, false
	}
	for at := uint64(boltHeaderLen); at <= count*boltHeaderLen; at += boltHeaderLen {
		var e boltElement
		flags, position, keyLen, valueLen := word(at), word(at+4), word(at+8), word(at+12)
		if kind == boltBranchType {
			flags, position, keyLen, valueLen, e.child = 0, word(at), word(at+4), 0, order.Uint64(page[at+8:])
		}
		isBucket := flags&boltBucketFlag != 0
		if at+position != end || end+keyLen+valueLen > size || (isBucket && valueLen < boltHeaderLen) || (kind == boltBranchType && e.child == 0) {
			return nil, false
		}
		e.key = page[end:][:keyLen]
		if isBucket {
			e.bucket = page[end+keyLen:][:valueLen]
		}
		end += keyLen + valueLen
		elements = append(elements, e)
	}
	return elements, allZero(page[end:])
}
