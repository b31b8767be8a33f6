package resp

import (
	"fmt"
	"slices"
	"time"
)

// Overview of a failover
//
// A client in Sentinel mode asks any server for the address of the master, and asks again when
// that connection ends. See https://redis.io/docs/latest/develop/reference/sentinel-clients/. Every
// node can serve every key, so each names itself for as long as it can. It then performs a
// handover:
//
//  1. It drains its connections (drain.go), except for subscribers. It cannot tell which belong
//     to clients in Sentinel mode. A node in a minority keeps those at level one.
//  2. It reveals the change only once they have ended. Until then, queries for the master and new
//     connections wait. A client that learns of a new master closes its connections, and repeats
//     their commands.
//  3. It publishes +switch-master, if it knows a node that can serve, and drains the subscribers.
//
// A node in a minority names no master, so that its clients ask another node.
//
// Clients may continue to arrive, so the node repeats the draining for a few seconds. It keeps
// repeating it while it is in a minority, or shares a load balancer's address with the master.
//
// A failed node cannot publish +switch-master, so the other nodes do.

const (
	// drainInterval is the time between two repetitions of the draining.
	drainInterval = time.Second
	// drainPeriod is the time for which other nodes may still name a node that has stepped down.
	drainPeriod = 2 * MaxHandover
	// MaxHandover limits the wait in step 2, which a slow client could prolong. It exceeds
	// commandTimeout.
	MaxHandover = 3 * time.Second
)

// Endpoint is the Redis port of a node.
type Endpoint struct {
	Name string // of the node
	Addr string // the host:port at which clients reach it
	// Up means that the node is not known to have failed. Healthy means that it answers, and has no
	// critical problem.
	Up, Healthy bool
}

// Endpoints is a node's knowledge of the Redis ports in its cluster.
type Endpoints struct {
	Self Endpoint
	// Others lists the other nodes in the order in which to prefer them.
	Others []Endpoint
	// InMinority means that the node has recently reached no majority of the cluster.
	InMinority bool

	preferred string // the name of a node that remains the master unless another is in a better state
}

// master returns the node to which clients should connect. If all nodes have a problem, such as a
// full disk, clients may still be able to read and delete.
func (d *Endpoints) master() (e Endpoint, ok bool) {
	if d.InMinority {
		return Endpoint{}, false
	}
	nodes := append([]Endpoint{d.Self}, d.Others...)
	for _, qualifies := range []func(Endpoint) bool{
		func(e Endpoint) bool { return e.Healthy && e.Name == d.preferred },
		func(e Endpoint) bool { return e.Healthy },
		func(e Endpoint) bool { return e.Up && e.Name == d.preferred },
		func(e Endpoint) bool { return e.Up },
	} {
		if i := slices.IndexFunc(nodes, qualifies); i >= 0 {
			return nodes[i], true
		}
	}
	return Endpoint{}, false
}

// keepsClients reports whether no other node is likely to serve this node's clients better.
func (d *Endpoints) keepsClients() bool {
	return !d.InMinority && d.Self.Up && (d.Self.Healthy || !slices.ContainsFunc(d.Others, func(e Endpoint) bool { return e.Healthy }))
}

// failedSince returns the other nodes that were up in earlier, and are down or unlisted in d.
func (d *Endpoints) failedSince(earlier *Endpoints) []Endpoint {
	up := map[string]bool{}
	for _, e := range d.Others {
		up[e.Name] = e.Up
	}
	return slices.DeleteFunc(slices.Clone(earlier.Others), func(e Endpoint) bool { return !e.Up || up[e.Name] })
}

// SetEndpoints sets the source of the replies to Sentinel commands, and moves the clients to
// another node if necessary. The node must call it several times per second. It retains d.Others,
// and does not block.
func (s *Server) SetEndpoints(d Endpoints) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.stopping.Err() != nil {
		return
	}
	earlier := s.endpoints
	// If this node named itself again, go-redis would close its busy connections to the current
	// master. go-redis subscribes for as long as it uses this node as its Sentinel.
	if master, ok := earlier.master(); ok && len(s.subscribers) > 0 {
		d.preferred = master.Name
	}
	s.endpoints = &d
	master, _ := d.master()
	mayGetClients := d.InMinority || master.Addr == d.Self.Addr || time.Since(s.steppedDown) < drainPeriod
	switch {
	case earlier.keepsClients() && !d.keepsClients():
		s.steppedDown = time.Now()
		s.handover = s.handOver(s.connsToDrain(earlier), true)
	case !d.keepsClients() && mayGetClients && time.Since(s.lastDrain) >= drainInterval:
		s.handOver(s.connsToDrain(earlier), false)
	}
	select {
	case <-s.handover:
	default:
		return // the handover ends with an announcement of its own
	}
	if !earlier.InMinority {
		for _, e := range d.failedSince(earlier) {
			s.announceSwitch(e)
		}
	}
}

// connsToDrain returns the connections for step 1. s.mu must be held.
//
// If the node has just lost its majority, their queued operations fail at once. Later clients are
// spared, because they may have no other node, and some keys may still have a quorum.
func (s *Server) connsToDrain(earlier *Endpoints) (conns []*conn) {
	inMinority := s.endpoints.InMinority
	for c := range s.conns {
		if inMinority && c.atLevelOne.Load() && s.subscribers[c] == nil {
			continue
		}
		if inMinority && !earlier.InMinority {
			c.refuseOperations(errNoMajority)
		}
		conns = append(conns, c)
	}
	return conns
}

// handOver starts the three steps for the given connections. It returns a channel that is closed
// after the last one. A repetition does not announce the switch. s.mu must be held.
func (s *Server) handOver(conns []*conn, announce bool) <-chan struct{} {
	s.lastDrain = time.Now()
	var clients, subscribers []*conn
	for _, c := range conns {
		if s.subscribers[c] != nil {
			subscribers = append(subscribers, c)
		} else {
			clients = append(clients, c)
			c.startDrain()
		}
	}
	done, deadline := make(chan struct{}), time.Now().Add(MaxHandover)
	s.running.Go(func() {
		defer close(done)
		for _, c := range clients {
			select {
			case <-c.drained:
			case <-time.After(time.Until(deadline)):
			}
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		if announce {
			s.announceSwitch(s.endpoints.Self)
		}
		for _, c := range subscribers {
			c.startDrain()
		}
	})
	return done
}

// currentHandover returns the endpoints, and a channel that is closed once clients may learn of
// them.
func (s *Server) currentHandover() (*Endpoints, <-chan struct{}) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.endpoints, s.handover
}

func (s *Server) awaitHandover() {
	_, done := s.currentHandover()
	<-done
}

// awaitEndpoints returns the endpoints once the client may learn of them. The connection must have
// no command in flight.
func (c *conn) awaitEndpoints() *Endpoints {
	d, done := c.server.currentHandover()
	if c.draining.Load() {
		c.markDrained() // the handover would otherwise wait for this command
	}
	<-done
	return d
}

// announceSwitch tells the subscribers to leave a node, if the master has another address. s.mu
// must be held.
func (s *Server) announceSwitch(from Endpoint) {
	if to, ok := s.endpoints.master(); ok && to.Addr != from.Addr {
		fromHost, fromPort := from.hostPort()
		toHost, toPort := to.hostPort()
		s.publish(switchChannel, fmt.Sprintf("%s %s %s %s %s", masterName, fromHost, fromPort, toHost, toPort))
	}
}
