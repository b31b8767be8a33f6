package replica

import (
	"bytes"
	"errors"
	"fmt"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
)

// One call of Keys skips at most about this many keys and bytes, so that it returns within the
// timeout of a request even if no key matches.
const maxSkippedKeys, maxSkippedBytes = 4096, 16 << 20

// errPageEnd stops the scan for a page.
var errPageEnd = errors.New("the page has ended")

// pageBuilder collects the reply to a core.KeysRequest.
type pageBuilder struct {
	q     *core.KeysRequest
	page  core.Page
	bytes int // of the entries

	skippedKeys, skippedBytes int64
}

// add appends the entry k for key. It returns errPageEnd once the page is full.
func (b *pageBuilder) add(key []byte, k core.PageEntry) error {
	k.Key = bytes.Clone(key)
	b.page.Entries = append(b.page.Entries, k)
	b.bytes += k.Bytes()
	if len(b.page.Entries) >= b.q.Limit || (b.q.Bytes > 0 && b.bytes >= b.q.Bytes) {
		return b.endAt(key)
	}
	return nil
}

// skip counts a key that the page leaves out. It returns errPageEnd after too many of them.
func (b *pageBuilder) skip(key []byte, bytes int64) error {
	b.skippedKeys++
	b.skippedBytes += bytes
	if b.skippedKeys >= maxSkippedKeys || b.skippedBytes >= maxSkippedBytes {
		return b.endAt(key)
	}
	return nil
}

func (b *pageBuilder) endAt(key []byte) error {
	b.page.End = bytes.Clone(key)
	return errPageEnd
}

// Keys returns one page of the keys in a token range. It does not check q.Source.
func (r *Replica) Keys(q *core.KeysRequest) (core.Page, error) {
	b, durable := &pageBuilder{q: q}, true
	var err error
	switch q.Content {
	case core.ListMarked:
		err = r.store.scanPage(firstDead, b, func(key, m []byte) error {
			k, synced, err := r.Reaper.describeMarked(key, m)
			if err != nil {
				return err
			}
			durable = durable && synced
			return b.add(key, k)
		})
	case core.ListBallots:
		err = r.store.scanPage(core.RegisterPrefix(), b, func(key, _ []byte) error { return r.listBallots(b, key) })
	case core.ListRegisters:
		if q.Source == core.FromSalvage {
			return r.salvageRegisters(q)
		}
		err = r.store.scanPage(core.RegisterPrefix(), b, func(key, state []byte) error { return r.listRegister(b, key, state) })
	case core.ListUnlearned:
		err = r.listUnlearned(b)
	case core.ListRecords, core.ListCopy:
		if len(q.Keys) > 0 {
			return r.lookUpRecords(b)
		}
		err = r.listRecords(b, r.store.prefix)
	default:
		err = r.Versions.withVersions(q.First, q.Last, func(prefix []byte) error { return r.listRecords(b, prefix) })
	}
	if err == nil && !durable {
		err = r.Sync()
	}
	if err == nil && q.KnownHash != 0 && q.KnownHash == b.page.VersionsHash() {
		return core.Page{Known: true}, nil
	}
	return b.page, err
}

// scanPage calls visit for the heads, registers or markers under prefix until the page has ended.
// A second scan for the same page stops where the first has ended.
func (rs *recordStore) scanPage(prefix []byte, b *pageBuilder, visit func(key, value []byte) error) error {
	lower, upper := b.q.Bounds(prefix, b.page.End)
	scan := rs.Store.Scan
	if b.q.IsReverse() {
		scan = rs.Store.ScanReverse
	}
	err := rs.scanEntries(scan, prefix, lower, upper, func(_ uint64, key, value []byte) error { return visit(key, value) })
	if errors.Is(err, errPageEnd) {
		return nil
	}
	return err
}

// listRecords fills a page from the heads under prefix.
func (r *Replica) listRecords(b *pageBuilder, prefix []byte) error {
	return r.store.scanPage(prefix, b, func(key, head []byte) error { return r.listRecord(b, prefix, key, head) })
}

// lookUpRecords fills a page from the heads of the requested keys.
func (r *Replica) lookUpRecords(b *pageBuilder) (core.Page, error) {
	for _, key := range b.q.Keys {
		head, err := r.store.Get(r.store.headKey(key))
		if errors.Is(err, core.ErrNotFound) {
			continue
		}
		if err == nil {
			err = r.listRecord(b, r.store.prefix, key, head)
		}
		if errors.Is(err, errPageEnd) {
			break
		}
		if err != nil {
			return core.Page{}, err
		}
	}
	return b.page, nil
}

// listRecord adds the record with the given encoded head to a page, if the request selects it.
func (r *Replica) listRecord(b *pageBuilder, prefix, key, encoded []byte) error {
	q := b.q
	if !q.Filter.Match(key) || r.store.isOrphan(key) {
		return b.skip(key, int64(len(encoded)))
	}
	if q.Content == core.ListRecords || q.Content == core.ListCopy {
		encoded = bytes.Clone(encoded) // the entry aliases it
	}
	h, err := r.store.decodeHead(prefix, key, encoded)
	omitValues := q.Content == core.ListVersions
	needsStatus := h.HasRegister && q.Acceptor != core.AcceptorIgnored
	switch size := int(h.Bytes(len(key))); {
	case err != nil:
		return err
	case len(h.Record) == 0 && q.Acceptor == core.AcceptorIgnored:
		return b.skip(key, 0)
	case q.Content == core.ListDots:
		return b.add(key, core.PageEntry{Dots: vclock.Dots(h.Record)})
	case omitValues && !needsStatus:
		return b.add(key, core.PageEntry{Record: clearValues(h.Record)})
	case !omitValues && q.MaxRecordBytes > 0 && size > q.MaxRecordBytes:
		b.page.Withheld = size
		return b.endAt(key)
	case q.Content == core.ListCopy:
		return r.listCopy(b, key, h)
	case len(h.External) == 0 && !needsStatus: // the head has everything
		return b.add(key, core.PageEntry{Record: h.Record})
	}
	reply, err := r.Answer(&core.ReadRequest{Key: key, Acceptor: q.Acceptor, OmitValues: omitValues})
	if err != nil {
		return err
	}
	return b.add(key, core.PageEntry{Record: reply.Record, Acceptor: reply.Acceptor})
}

// listCopy adds the entry of core.ListCopy for the head h to a page.
func (r *Replica) listCopy(b *pageBuilder, key []byte, h core.Head) (err error) {
	if len(h.External) > 0 { // a write may have replaced those values, together with the register
		if h, err = r.Get(key); err != nil {
			return err
		}
	}
	if h.Register != nil { // do not spread damage that the recipient could not heal
		if _, err := r.store.decodeInline(key, &h); err != nil {
			return err
		}
	}
	return b.add(key, core.PageEntry{Record: h.Record, Register: h.Register})
}

// listRegister adds the register with the given entry in core.SpaceRegister to a page.
func (r *Replica) listRegister(b *pageBuilder, key, encoded []byte) error {
	if len(encoded) > 0 {
		if _, err := r.store.decodeSeparate(key, encoded); err != nil { // as in listCopy
			return err
		}
		return b.add(key, core.PageEntry{Register: bytes.Clone(encoded)})
	}
	s, err := r.Register(key)
	switch {
	case err != nil:
		return fmt.Errorf("read register state of %q: %w", key, err)
	case !s.Promised.Zero():
		return b.add(key, core.PageEntry{Register: register.AppendState(nil, &s)})
	}
	return b.skip(key, 0)
}
