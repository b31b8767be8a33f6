package resp

import (
	"bufio"
	"bytes"
	"errors"
	"io"
	"strconv"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/resp/command"
)

const (
	// maxLineBytes limits an inline command.
	maxLineBytes = 64 << 10
	// argumentOverhead is the memory that an argument needs beyond its bytes while it is executed.
	argumentOverhead = 128
	// A request that exceeds a limit is read and discarded, so that the client gets its error.
	// Beyond the limits of Redis itself, the parser gives up instead.
	maxDiscardedBytes, maxDiscardedArguments = 512 << 20, 1 << 20
)

// protocolError means that the input is malformed. The connection cannot continue.
type protocolError string

func (e protocolError) Error() string { return "Protocol error: " + string(e) }

// parser reads commands in RESP, or inline.
type parser struct {
	in *bufio.Reader
	// reserve is called before the parser allocates size bytes. If it returns a command.Error, the
	// parser discards the command.
	reserve func(size int) error
}

// next returns the arguments of the next command, which may be none. After a command.Error, the
// command has been discarded and the next one can be read. args then still starts with the
// command's name, unless the name itself was refused. Any other error is final.
func (p *parser) next() (args [][]byte, err error) {
	line, err := p.line()
	if err != nil {
		return nil, err
	}
	if !bytes.HasPrefix(line, []byte("*")) {
		if args, err = splitInline(line); err != nil {
			return nil, err
		}
		return args, p.reserve(len(line) + len(args)*argumentOverhead)
	}
	count, err := command.ParseInt(line[1:])
	if err != nil || count > maxDiscardedArguments {
		return nil, protocolError("invalid multibulk length")
	}
	var rejected error
	for range count {
		size, err := p.bulkHeader()
		if err != nil {
			return nil, err
		}
		if rejected == nil && size > distrib.MaxValueBytes {
			rejected = command.Errorf("ERR an argument has %d bytes, the limit is %d", size, distrib.MaxValueBytes)
		}
		if rejected == nil {
			rejected = p.reserve(size + argumentOverhead)
		}
		arg, err := p.bulk(size, rejected != nil)
		if err != nil {
			return nil, err
		}
		if rejected == nil {
			args = append(args, arg)
		} else if len(args) > 0 {
			args = [][]byte{[]byte(command.Name(args[0])), nil} // nil replaces the arguments, to free them
		}
	}
	return args, rejected
}

// line returns the next line without its line break. The result is valid until the next read.
func (p *parser) line() ([]byte, error) {
	line, err := p.in.ReadSlice('\n')
	for errors.Is(err, bufio.ErrBufferFull) {
		if len(line) >= maxLineBytes {
			return nil, protocolError("too big inline request")
		}
		var more []byte
		line = bytes.Clone(line)
		more, err = p.in.ReadSlice('\n')
		line = append(line, more...)
	}
	return bytes.TrimSuffix(bytes.TrimSuffix(line, []byte("\n")), []byte("\r")), err
}

func (p *parser) bulkHeader() (size int, err error) {
	line, err := p.line()
	if err != nil {
		return 0, err
	}
	if !bytes.HasPrefix(line, []byte("$")) {
		return 0, protocolError("expected '$', got '" + string(line[:min(len(line), 1)]) + "'")
	}
	n, err := command.ParseInt(line[1:])
	if err != nil || n < 0 || n > maxDiscardedBytes {
		return 0, protocolError("invalid bulk length")
	}
	return int(n), nil
}

// bulk reads or discards the bytes of a bulk string, and the line break that follows them.
func (p *parser) bulk(size int, discard bool) (arg []byte, err error) {
	if discard {
		_, err = p.in.Discard(size)
	} else {
		arg = make([]byte, size)
		_, err = io.ReadFull(p.in, arg)
	}
	if err != nil {
		return nil, err
	}
	end, err := p.line()
	if err == nil && len(end) > 0 {
		err = protocolError("a bulk string is longer than its stated length")
	}
	return arg, err
}

const errQuotes protocolError = "unbalanced quotes in request"

func isSpace(c byte) bool { return c == ' ' || ('\t' <= c && c <= '\r') }

// splitInline splits a line into words. Quotes work as in redis-cli.
func splitInline(line []byte) (args [][]byte, err error) {
	for len(line) > 0 {
		if isSpace(line[0]) {
			line = line[1:]
			continue
		}
		word := []byte{}
		for len(line) > 0 && !isSpace(line[0]) {
			c := line[0]
			if c != '"' && c != '\'' {
				word, line = append(word, c), line[1:]
			} else if word, line, err = appendQuoted(word, line[1:], c); err != nil {
				return nil, err
			}
		}
		args = append(args, word)
	}
	return args, nil
}

// appendQuoted appends the text up to the closing quote to word, and returns the rest of line.
func appendQuoted(word, line []byte, quote byte) (_, rest []byte, err error) {
	for len(line) > 0 {
		c, size := line[0], 1
		switch {
		case c == quote && (len(line) == 1 || isSpace(line[1])):
			return word, line[1:], nil
		case c == quote:
			return nil, nil, errQuotes
		case c == '\\' && len(line) > 1 && (quote == '"' || line[1] == quote):
			c, size = unescape(line)
		}
		word, line = append(word, c), line[size:]
	}
	return nil, nil, errQuotes
}

// unescape decodes the escape sequence at the start of b, which has at least two bytes.
func unescape(b []byte) (c byte, size int) {
	if len(b) >= 4 && b[1] == 'x' {
		if n, err := strconv.ParseUint(string(b[2:4]), 16, 8); err == nil {
			return byte(n), 4
		}
	}
	if i := bytes.IndexByte([]byte("nrtba"), b[1]); i >= 0 {
		return "\n\r\t\b\a"[i], 2
	}
	return b[1], 2
}
