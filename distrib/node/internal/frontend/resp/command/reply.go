package command

import (
	"bytes"
	"errors"
	"fmt"
	"math"
	"strconv"
)

// Kind is the type of a Reply.
type Kind uint8

// The kinds of reply. RESP2 encodes maps, sets and pairs as flat arrays, and a double as a bulk
// string. It has separate nulls for values and arrays.
const (
	KindNull Kind = iota
	KindNullArray
	KindStatus
	KindError
	KindInt
	KindBulk
	KindArray
	KindMap
	KindSet
	KindPairs // in RESP3, an array of arrays with two items each
	KindDouble
	KindPushes // any number of arrays, which RESP3 marks as out-of-band
)

// Reply is the result of a command.
type Reply struct {
	Kind  Kind
	Int   int64
	Bytes []byte  // of a status, an error, a bulk string or a double
	Items []Reply // of an array, a set or pushes, or the alternating halves of a map or of pairs
}

// Frequent replies.
var (
	OK        = Status("OK")
	Null      = Reply{}
	NullArray = Reply{Kind: KindNullArray}
)

// Status returns a simple string.
func Status(s string) Reply { return Reply{Kind: KindStatus, Bytes: []byte(s)} }

// Int returns an integer.
func Int(n int64) Reply { return Reply{Kind: KindInt, Int: n} }

// Bool returns the integer 1 or 0.
func Bool(b bool) Reply {
	if b {
		return Int(1)
	}
	return Int(0)
}

// Bulk returns a bulk string that refers to b.
func Bulk(b []byte) Reply { return Reply{Kind: KindBulk, Bytes: b} }

// Text returns a bulk string.
func Text(s string) Reply { return Bulk([]byte(s)) }

// Array returns an array.
func Array(items ...Reply) Reply { return Reply{Kind: KindArray, Items: items} }

// Map returns a map of alternating keys and values.
func Map(items ...Reply) Reply { return Reply{Kind: KindMap, Items: items} }

// Pushes returns a sequence of arrays that the client receives one by one, such as the messages of
// a subscription. Without any, the client receives nothing.
func Pushes(arrays ...Reply) Reply { return Reply{Kind: KindPushes, Items: arrays} }

// IsError reports whether r is an error.
func (r Reply) IsError() bool { return r.Kind == KindError }

// MaxReplyBytes limits the Size of a reply.
const MaxReplyBytes = 32 << 20

// Size returns the approximate memory of r in bytes, which exceeds the size of its encoding.
func (r Reply) Size() int {
	const overhead = 64
	size := overhead + len(r.Bytes)
	for _, item := range r.Items {
		size = min(size+item.Size(), math.MaxInt/4) // items that share their bytes could overflow the sum
	}
	return size
}

// EncodedSize returns a close upper bound on the bytes that Append adds. For many small items, it
// is a fraction of Size.
func (r Reply) EncodedSize() int {
	size := len("$0\r\n\r\n") + len(r.Bytes)
	for n := r.Int + int64(len(r.Bytes)+len(r.Items)); n/10 != 0; n /= 10 {
		size++ // a further digit in the header
	}
	if r.Kind == KindPairs {
		size += len(r.Items) / 2 * len("*2\r\n")
	}
	for _, item := range r.Items {
		size += item.EncodedSize()
	}
	return size
}

// detach replaces the strings of r with copies.
func (r *Reply) detach() {
	r.Bytes = bytes.Clone(r.Bytes)
	for i := range r.Items {
		r.Items[i].detach()
	}
}

// Append appends r to b in the given version of the protocol, which is 2 or 3.
func (r Reply) Append(b []byte, version int) []byte {
	header := func(kind byte, n int64) []byte { return append(strconv.AppendInt(append(b, kind), n, 10), '\r', '\n') }
	switch {
	case r.Kind == KindStatus:
		return appendLine(append(b, '+'), r.Bytes)
	case r.Kind == KindError:
		return appendLine(append(b, '-'), r.Bytes)
	case r.Kind == KindInt:
		return header(':', r.Int)
	case r.Kind == KindDouble && version == 3:
		return appendLine(append(b, ','), r.Bytes)
	case r.Kind == KindBulk, r.Kind == KindDouble:
		return append(append(header('$', int64(len(r.Bytes))), r.Bytes...), '\r', '\n')
	case r.Kind == KindMap && version == 3:
		b = header('%', int64(len(r.Items)/2))
	case r.Kind == KindSet && version == 3:
		b = header('~', int64(len(r.Items)))
	case r.Kind == KindPairs && version == 3:
		b = header('*', int64(len(r.Items)/2))
		for i := 0; i < len(r.Items); i += 2 {
			b = Array(r.Items[i:i+2]...).Append(b, version)
		}
		return b
	case r.Kind == KindPushes:
		for _, array := range r.Items {
			start := len(b)
			b = array.Append(b, version)
			if version == 3 {
				b[start] = '>'
			}
		}
		return b
	case r.Kind != KindNull && r.Kind != KindNullArray:
		b = header('*', int64(len(r.Items)))
	case version == 3:
		return append(b, "_\r\n"...)
	case r.Kind == KindNullArray:
		return header('*', -1)
	default:
		return header('$', -1)
	}
	for _, item := range r.Items {
		b = item.Append(b, version)
	}
	return b
}

// appendLine replaces the line breaks in text, which could otherwise forge a further reply.
func appendLine(b, text []byte) []byte {
	for _, c := range text {
		if c == '\r' || c == '\n' {
			c = ' '
		}
		b = append(b, c)
	}
	return append(b, '\r', '\n')
}

// Error is an error for a client. Its first word is a code such as ERR.
type Error string

// Errors that several commands share.
const (
	ErrSyntax        Error = "ERR syntax error"
	ErrNotInteger    Error = "ERR value is not an integer or out of range"
	ErrReplyTooLarge Error = "ERR the reply would exceed the limit of 32 MiB; request fewer keys at once"
	ErrTooManyBytes  Error = "OOM a command, transaction or script on several keys can read at most 16 MiB, and write at most 16 MiB; " +
		"nothing was written"

	errWrongType Error = "WRONGTYPE Operation against a key holding the wrong kind of value"
	errNoKey     Error = "ERR no such key"
)

// Errorf formats an Error.
func Errorf(format string, args ...any) Error { return Error(fmt.Sprintf(format, args...)) }

// Error implements error.
func (e Error) Error() string { return string(e) }

// Reply returns e as a reply.
func (e Error) Reply() Reply { return Reply{Kind: KindError, Bytes: []byte(e)} }

// ErrorReply returns err as a reply. Unless err is an Error, the reply has the code ERR.
func ErrorReply(err error) Reply {
	if e, ok := errors.AsType[Error](err); ok {
		return e.Reply()
	}
	return Errorf("ERR %v", err).Reply()
}
