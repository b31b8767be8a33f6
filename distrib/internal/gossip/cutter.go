package gossip

import (
	"errors"
	"net"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"
)

// faultyTransport is a transport on which links can be cut. Who sent a packet is known by its address, which is where
// that node listens; a connection that another opens does not say who it is, so where only From is cut, its
// occasional exchange of states still passes. Probes go by packets.
type faultyTransport struct {
	*memberlist.NetTransport
	faults  Faults
	packets chan *memberlist.Packet
	done    chan struct{}
	filter  sync.WaitGroup

	mu    sync.Mutex // guards names
	names map[string]string
}

var _ memberlist.NodeAwareTransport = (*faultyTransport)(nil)

// withFaults returns inner itself where no link can be cut.
func withFaults(inner *memberlist.NetTransport, faults Faults) memberlist.Transport {
	if faults == nil {
		return inner
	}
	c := &faultyTransport{NetTransport: inner, faults: faults, packets: make(chan *memberlist.Packet), done: make(chan struct{}), names: map[string]string{}}
	c.filter.Go(c.receive)
	return c
}

// receive passes on what comes over links that are not cut.
func (c *faultyTransport) receive() {
	for {
		select {
		case p := <-c.NetTransport.PacketCh():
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

// PacketCh gives memberlist what was received.
func (c *faultyTransport) PacketCh() <-chan *memberlist.Packet { return c.packets }

// Shutdown ends the transport.
func (c *faultyTransport) Shutdown() error {
	err := c.NetTransport.Shutdown()
	close(c.done)
	c.filter.Wait()
	return err
}

// nameOf remembers the name of an address where it is given, and returns it.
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
		return time.Now(), nil // lost on its way
	}
	return c.NetTransport.WriteToAddress(b, to)
}

func (c *faultyTransport) WriteTo(b []byte, addr string) (time.Time, error) {
	return c.WriteToAddress(b, memberlist.Address{Addr: addr})
}

func (c *faultyTransport) DialAddressTimeout(to memberlist.Address, timeout time.Duration) (net.Conn, error) {
	if name := c.nameOf(to.Addr, to.Name); c.faults.DropsTo(name) || c.faults.DropsFrom(name) {
		return nil, errors.New("the link is cut")
	}
	return c.NetTransport.DialAddressTimeout(to, timeout)
}

func (c *faultyTransport) DialTimeout(addr string, timeout time.Duration) (net.Conn, error) {
	return c.DialAddressTimeout(memberlist.Address{Addr: addr}, timeout)
}
