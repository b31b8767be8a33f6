package script

import (
	"bufio"
	"encoding/binary"
	"io"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/resp/command"
)

// The messages between a node and a worker are values of command.Reply. The worker answers a
// request with the size of its result, and then the result. Both sides stream the messages, so that
// neither copies a large value or keeps a buffer for it. They run the same program, so the format
// has no version.

// sliceExceeded takes the place of the size if a script needs more time. No result follows it.
const sliceExceeded = -1

// maxResultBytes exceeds the size of every valid result, with its reply, values and keys.
const maxResultBytes = command.MaxReplyBytes + 2*distrib.MaxTxnBytes

// header precedes the bytes and the items of a message.
type header struct {
	Kind         command.Kind
	Int          int64
	Bytes, Items uint32
}

// pipe is one end of the connection. After an error, it reads only empty messages.
type pipe struct {
	in  *bufio.Reader
	out *bufio.Writer
	err error
}

func newPipe(in io.Reader, out io.Writer) *pipe {
	return &pipe{in: bufio.NewReader(in), out: bufio.NewWriter(out)}
}

func (p *pipe) send(messages ...command.Reply) {
	p.write(messages...)
	p.err = p.out.Flush()
}

// write ignores errors, because Flush reports them.
func (p *pipe) write(messages ...command.Reply) {
	for _, m := range messages {
		_ = binary.Write(p.out, binary.NativeEndian, header{m.Kind, m.Int, uint32(len(m.Bytes)), uint32(len(m.Items))})
		_, _ = p.out.Write(m.Bytes)
		p.write(m.Items...)
	}
}

func (p *pipe) readHeader() (h header) {
	if p.err == nil {
		p.err = binary.Read(p.in, binary.NativeEndian, &h)
	}
	return h
}

func (p *pipe) receive() command.Reply {
	h := p.readHeader()
	m := command.Reply{Kind: h.Kind, Int: h.Int}
	if h.Bytes > 0 {
		m.Bytes = make([]byte, h.Bytes)
		_, p.err = io.ReadFull(p.in, m.Bytes)
	}
	if h.Items > 0 {
		m.Items = make([]command.Reply, h.Items)
	}
	for i := range m.Items {
		m.Items[i] = p.receive()
	}
	return m
}

// discard skips a message without allocating it.
func (p *pipe) discard() {
	h := p.readHeader()
	if h.Bytes > 0 {
		_, p.err = p.in.Discard(int(h.Bytes))
	}
	for range h.Items {
		p.discard()
	}
}

func (p *pipe) sendRequest(r *Request, sliced bool) {
	for _, list := range [][][]byte{r.Keys, r.Args} {
		p.write(command.Int(int64(len(list))))
		for _, b := range list {
			p.write(command.Bulk(b))
		}
	}
	p.write(command.Bulk(r.Source), command.Bool(r.CompileOnly), command.Bool(r.ReadOnly), command.Int(r.Now), command.Int(int64(r.Database)))
	p.send(command.Int(int64(r.Seed)), entriesMessage(r.Entries), command.Bool(sliced))
}

func (p *pipe) receiveRequest() (r *Request, sliced bool) {
	r = new(Request)
	for _, list := range []*[][]byte{&r.Keys, &r.Args} {
		for range p.receive().Int {
			*list = append(*list, p.receive().Bytes)
		}
	}
	r.Source, r.CompileOnly, r.ReadOnly = p.receive().Bytes, p.receive().Int != 0, p.receive().Int != 0
	r.Now, r.Database = p.receive().Int, int(p.receive().Int)
	r.Seed = uint64(p.receive().Int)
	r.Entries = p.entriesOf(p.receive())
	return r, p.receive().Int != 0
}

// sendResult sends the size of a result, and then the result as one message.
func (p *pipe) sendResult(r *Result) {
	needed := command.Array()
	for _, key := range r.Needed {
		needed.Items = append(needed.Items, command.Bulk(key))
	}
	m := command.Array(r.Reply, entriesMessage(r.Written), needed)
	p.send(command.Int(int64(m.Size())), m)
}

func (p *pipe) receiveResult() *Result {
	m := p.receive().Items
	if p.err != nil {
		return nil
	}
	r := &Result{Reply: m[0], Written: p.entriesOf(m[1])}
	for _, key := range m[2].Items {
		r.Needed = append(r.Needed, key.Bytes)
	}
	return r
}

func entriesMessage(entries Entries) command.Reply {
	list := command.Array()
	for key, e := range entries {
		list.Items = append(list.Items, command.Array(
			command.Text(key), command.Bool(e.Exists), command.Bulk(e.Value), command.Int(e.Expires), command.Int(e.Now), command.Int(int64(e.Type)),
		))
	}
	return list
}

// entriesOf decodes a message that p has received. No entry of the result has Written set.
func (p *pipe) entriesOf(list command.Reply) Entries {
	if p.err != nil {
		return nil
	}
	entries := make(Entries, len(list.Items))
	for _, item := range list.Items {
		m := item.Items
		entries[string(m[0].Bytes)] = &command.Entry{Exists: m[1].Int != 0, Value: m[2].Bytes, Expires: m[3].Int, Now: m[4].Int, Type: distrib.Type(m[5].Int)}
	}
	return entries
}
