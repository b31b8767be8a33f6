package resp

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/resp/command"
)

// parseAll describes the commands and errors in input. Each command may reserve limit bytes.
func parseAll(input io.Reader, limit int, visit func(args [][]byte, reserved int)) (results []string) {
	reserved := 0
	p := parser{bufio.NewReaderSize(input, readBufferBytes), func(size int) error {
		reserved += size
		if reserved > limit {
			return command.Error("ERR too large")
		}
		return nil
	}}
	for {
		reserved = 0
		args, err := p.next()
		if err == nil {
			visit(args, reserved)
			results = append(results, fmt.Sprintf("%q", args))
			continue
		}
		results = append(results, err.Error())
		if _, ok := err.(command.Error); !ok {
			return results
		}
	}
}

var parserCases = map[string]string{
	"*2\r\n$3\r\nGET\r\n$0\r\n\r\nPING\r\n": `["GET" ""]; ["PING"]; EOF`,
	"*1\r\n$4\r\na\r\nb\r\n":                `["a\r\nb"]; EOF`,
	"*0\r\n*-1\r\n\r\n":                     `[]; []; []; EOF`,
	`set  "a \x41\n\"" 'b\'\n' c"d"` + "\n": `["set" "a A\n\"" "b'\\n" "cd"]; EOF`,
	"set \"a\"b\n":                          "Protocol error: unbalanced quotes in request",
	"set 'a\n":                              "Protocol error: unbalanced quotes in request",
	"*x\r\n":                                "Protocol error: invalid multibulk length",
	"*2000000\r\n":                          "Protocol error: invalid multibulk length",
	"*1\r\n:1\r\n":                          "Protocol error: expected '$', got ':'",
	"*1\r\n$-1\r\n":                         "Protocol error: invalid bulk length",
	"*1\r\n$9999999999\r\n":                 "Protocol error: invalid bulk length",
	"*1\r\n$1\r\nab\r\n":                    "Protocol error: a bulk string is longer than its stated length",
	"*1\r\n$5\r\nab":                        "unexpected EOF",
	"*9\r\n" + strings.Repeat("$0\r\n\r\n", 9) + "x\n": `ERR too large; ["x"]; EOF`,
}

func TestParser(t *testing.T) {
	parse := func(input string) string {
		return strings.Join(parseAll(strings.NewReader(input), 8*argumentOverhead, func([][]byte, int) {}), "; ")
	}
	for input, want := range parserCases {
		require.Equal(t, want, parse(input), "%q", input)
	}
	require.Equal(t, "Protocol error: too big inline request", parse(strings.Repeat("a", 2*maxLineBytes)))
	size := distrib.MaxValueBytes + 1
	require.Equal(t, `ERR an argument has 10485761 bytes, the limit is 10485760; ["x"]; EOF`,
		parse(fmt.Sprintf("*1\r\n$%d\r\n%s\r\nx\n", size, make([]byte, size))))
}

// FuzzParser checks that a command is covered by its reservation, and survives being encoded again.
func FuzzParser(f *testing.F) {
	for input := range parserCases {
		f.Add([]byte(input))
	}
	const limit = 64 << 10
	f.Fuzz(func(t *testing.T, input []byte) {
		parseAll(bytes.NewReader(input), limit, func(args [][]byte, reserved int) {
			request := command.Array()
			for _, arg := range args {
				request.Items = append(request.Items, command.Bulk(arg))
				reserved -= len(arg) + argumentOverhead
			}
			require.GreaterOrEqual(t, reserved, 0)
			again := parseAll(bytes.NewReader(request.Append(nil, 2)), limit, func([][]byte, int) {})
			require.Equal(t, []string{fmt.Sprintf("%q", args), "EOF"}, again)
		})
	})
}
