package service

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/binary"

	"github.com/cambiumdb/cambium/distrib/internal/base/decode"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/quorum"
)

// A client sees a quorum.Ticket as an opaque token:
//
//	ticket = mac:16 ‖ epoch ‖ W ‖ count ‖ unread node.. ‖ record with one version
//
// The numbers are uvarints. The MAC also covers the stored key and the SHA-256 of the value.
// Replicas compare their records only by dots, so they would never notice one dot with two values.

const ticketMACBytes = 16

// encodeTicket returns the token for a write of key. digest is the SHA-256 of the value, and is
// empty for a delete.
func (s *Server) encodeTicket(t *quorum.Ticket, key, digest []byte) []byte {
	b := make([]byte, ticketMACBytes, ticketMACBytes+2*core.TypicalContextBytes)
	for _, n := range [...]uint64{t.Epoch, uint64(t.W), uint64(len(t.Unread))} {
		b = binary.AppendUvarint(b, n)
	}
	for _, node := range t.Unread {
		b = binary.AppendUvarint(b, node)
	}
	b = core.AppendRecord(b, core.Record{t.Version})
	copy(b, s.ticketMAC(b[ticketMACBytes:], key, digest))
	return b
}

// decodeTicket is the inverse of encodeTicket.
func (s *Server) decodeTicket(b, key, digest []byte) (*quorum.Ticket, error) {
	if len(b) < ticketMACBytes || !hmac.Equal(b[:ticketMACBytes], s.ticketMAC(b[ticketMACBytes:], key, digest)) {
		return nil, invalid("the ticket is not for this cluster, key and value: " +
			"pass the ticket from Reserve unchanged, with the value that it was reserved for")
	}
	return ParseTicket(b)
}

// ParseTicket returns the contents of a token without checking its MAC.
func ParseTicket(b []byte) (*quorum.Ticket, error) {
	d := decode.Reader{Rest: b[min(len(b), ticketMACBytes):]}
	t := &quorum.Ticket{Epoch: d.Uvarint(), W: int(d.Uvarint())}
	for range d.Count(1) {
		t.Unread = append(t.Unread, d.Uvarint())
	}
	record, err := core.DecodeRecord(d.Rest)
	if d.Err != nil || err != nil || len(record) != 1 {
		return nil, invalid("the ticket has a format that this node does not support")
	}
	t.Version = record[0]
	return t, nil
}

func (s *Server) ticketMAC(body, key, digest []byte) []byte {
	mac := hmac.New(sha256.New, s.opts.Node.Topology().Secret)
	header := append(make([]byte, 0, 64), "cambium ticket 1"...) // gossip may use the same secret
	header = binary.BigEndian.AppendUint32(append(header, byte(len(digest))), uint32(len(key)))
	for _, part := range [...][]byte{header, key, digest, body} {
		mac.Write(part)
	}
	return mac.Sum(header[:0])[:ticketMACBytes]
}
