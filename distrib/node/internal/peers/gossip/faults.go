package gossip

import (
	"errors"
	"net"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"
)

// faultyTransport is a memberlist transport that drops traffic as Faults dictates.
//
// It identifies the sender of a UDP packet by the source address, which is that node's listen
// address. It cannot identify the sender of an incoming TCP connection, so a peer's periodic state
// sync still gets through if only incoming traffic is dropped. Probes use UDP and are always
// affected.
type faultyTransport struct {
	memberlist.NodeAwareTransport
	faults  Faults
	packets chan *memberlist.Packet
	done    chan struct{}
	filter  sync.WaitGroup

	mu    sync.Mutex // guards names
	names map[string]string
}

var _ memberlist.NodeAwareTransport = (*faultyTransport)(nil)

// withFaults wraps inner in a faultyTransport. It returns inner if faults is nil.
func withFaults(inner memberlist.NodeAwareTransport, faults Faults) memberlist.Transport {
	if faults == nil {
		return inner
	}
	c := &faultyTransport{
		NodeAwareTransport: inner,
		faults:             faults,
		packets:            make(chan *memberlist.Packet),
		done:               make(chan struct{}),
		names:              map[string]string{},
	}
	c.filter.Go(c.receive)
	return c
}

// receive forwards the incoming packets that are not dropped.
func (c *faultyTransport) receive() {
	for {
		select {
		case p := <-c.NodeAwareTransport.PacketCh():
			if c.faults.DropsFrom(c.nameOf(p.From.String(), "")) {
				continue
			}
			select {
			case c.packets <- p:
			case <-c.done:
				return
			}
		case <-c.done:
			return
		}
	}
}

// PacketCh implements memberlist.Transport.
func (c *faultyTransport) PacketCh() <-chan *memberlist.Packet { return c.packets }

// Shutdown implements memberlist.Transport.
func (c *faultyTransport) Shutdown() error {
	err := c.NodeAwareTransport.Shutdown()
	close(c.done)
	c.filter.Wait()
	return err
}

// nameOf returns the name of the node at addr. If name is not empty, it first records that name.
func (c *faultyTransport) nameOf(addr, name string) string {
	c.mu.Lock()
	defer c.mu.Unlock()
	if name != "" {
		c.names[addr] = name
	}
	return c.names[addr]
}

func (c *faultyTransport) WriteToAddress(b []byte, to memberlist.Address) (time.Time, error) {
	if c.faults.DropsTo(c.nameOf(to.Addr, to.Name)) {
		return time.Now(), nil // drop the packet silently
	}
	return c.NodeAwareTransport.WriteToAddress(b, to)
}

func (c *faultyTransport) WriteTo(b []byte, addr string) (time.Time, error) {
	return c.WriteToAddress(b, memberlist.Address{Addr: addr})
}

func (c *faultyTransport) DialAddressTimeout(to memberlist.Address, timeout time.Duration) (net.Conn, error) {
	if name := c.nameOf(to.Addr, to.Name); c.faults.DropsTo(name) || c.faults.DropsFrom(name) {
		return nil, errors.New("connection blocked by fault injection")
	}
	return c.NodeAwareTransport.DialAddressTimeout(to, timeout)
}

func (c *faultyTransport) DialTimeout(addr string, timeout time.Duration) (net.Conn, error) {
	return c.DialAddressTimeout(memberlist.Address{Addr: addr}, timeout)
}
