package resp

import (
	"bytes"
	"slices"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/flow/admission"
)

// runWriter sends the replies until the pipeline is closed or a write fails.
func (p *pipeline) runWriter() {
	defer close(p.done)
	for b := p.take(); b != nil; b = p.take() {
		err := p.write(b)
		p.finishWrite(len(b), err)
		if err != nil {
			admission.Reset(p.conn) // wakes the reader
			return
		}
	}
}

// take waits for replies, and returns them. It returns nil once p is closed and empty.
func (p *pipeline) take() (b []byte) {
	p.await(nil, func() bool {
		b, p.encoded = p.encoded, nil
		if b == nil && p.refusals > 0 {
			refusal := errOverflow.Reply().Append(nil, 2)
			count := min(p.refusals, admission.FreeBytes/len(refusal))
			b = bytes.Repeat(refusal, count)
			p.refusals -= count
			p.unsent += len(b)
		}
		// The overflow must end before the client can read the last refusal.
		p.overflows = p.overflows && (p.refusals > 0 || p.isFull())
		return b != nil || p.closed
	})
	return b
}

func (p *pipeline) write(b []byte) error {
	p.watchdog.Start(len(b)) // even a small write may hold up large replies
	defer p.watchdog.Stop()
	for chunk := range slices.Chunk(b, transferBytes) {
		if err := p.writeChunk(chunk); err != nil {
			return err
		}
	}
	return nil
}

// writeChunk writes b, and reports a stall after each stallTime.
func (p *pipeline) writeChunk(b []byte) error {
	if err := p.conn.SetWriteDeadline(time.Now().Add(writeTimeout)); err != nil {
		return err
	}
	written := make(chan struct{})
	defer close(written)
	defer time.AfterFunc(stallTime, func() { p.reportStalls(written) }).Stop()
	_, err := p.conn.Write(b)
	return err
}

func (p *pipeline) reportStalls(written <-chan struct{}) {
	defer p.update(func() { p.stalled = false })
	for {
		p.update(func() { p.stalled = true })
		select {
		case <-written:
			return
		case <-time.After(stallTime):
		}
	}
}

func (p *pipeline) finishWrite(size int, err error) {
	p.update(func() {
		p.unsent, p.err = p.unsent-size, err
		p.isShort = p.isShort && p.unsent > 0
		p.memory.Release()
		p.memory.Force(p.unsent)
	})
}
