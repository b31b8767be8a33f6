package resp

import (
	"fmt"
	"net"
	"slices"
	"strconv"
	"time"

	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/resp/command"
)

// Overview of Sentinel
//
// A client in Sentinel mode asks any server for the address of the master, and asks again when
// that connection ends. See https://redis.io/docs/latest/develop/reference/sentinel-clients/. Every
// node can serve every key, so each names itself for as long as it can. When it stops doing so:
//
//  1. It dismisses its connections (dismiss.go), except for subscribers and those at level one.
//     It cannot tell which of them belong to clients in Sentinel mode.
//  2. When they have ended, it publishes +switch-master, if it knows a node that can serve. Clients
//     close their connections on that message, so an earlier one would cost them their replies.
//  3. It dismisses the subscribers.
//
// An isolated node names no master, so that its clients ask another node. It repeats the steps,
// because a load balancer may keep sending it connections.
//
// A node also publishes +switch-master when another node fails, which cannot do so itself.

const (
	masterName = "cambium"
	// dismissalInterval is the time between two rounds of dismissals on an isolated node.
	dismissalInterval = time.Second

	errUnknownMaster command.Error = "ERR No such master with that name: Cambium's is " + masterName
)

// Endpoint is the Redis port of a node.
type Endpoint struct {
	Name string // of the node
	Addr string // the host:port at which clients reach it
	// Up means that the node runs. Healthy means that it also has no critical problem.
	Up, Healthy bool
}

// Directory is a node's knowledge of the Redis ports in its cluster.
type Directory struct {
	Self Endpoint
	// Others lists the other nodes in the order in which to prefer them.
	Others []Endpoint
	// Isolated means that the node has recently reached no majority of the cluster.
	Isolated bool
}

// master returns the node to which clients should connect. If all nodes have a problem, such as a
// full disk, clients may still be able to read and delete.
func (d *Directory) master() (e Endpoint, ok bool) {
	if d.Isolated {
		return Endpoint{}, false
	}
	nodes := append([]Endpoint{d.Self}, d.Others...)
	i := slices.IndexFunc(nodes, func(e Endpoint) bool { return e.Healthy })
	if i < 0 {
		i = slices.IndexFunc(nodes, func(e Endpoint) bool { return e.Up })
	}
	if i < 0 {
		return Endpoint{}, false
	}
	return nodes[i], true
}

func (d *Directory) namesSelf() bool {
	master, ok := d.master()
	return ok && master == d.Self
}

// sentinels returns the other nodes, without those whose address is already listed. Nodes behind
// a load balancer may share one.
func (d *Directory) sentinels() (list []Endpoint) {
	listed := map[string]bool{d.Self.Addr: true}
	for _, e := range d.Others {
		if !listed[e.Addr] {
			listed[e.Addr] = true
			list = append(list, e)
		}
	}
	return list
}

// failedSince returns the other nodes that were up in earlier, and are down or unlisted in d.
func (d *Directory) failedSince(earlier *Directory) []Endpoint {
	up := map[string]bool{}
	for _, e := range d.Others {
		up[e.Name] = e.Up
	}
	return slices.DeleteFunc(slices.Clone(earlier.Others), func(e Endpoint) bool { return !e.Up || up[e.Name] })
}

// SetDirectory sets the source of the replies to Sentinel commands, and moves the clients to
// another node if necessary. The node must call it several times per second. It retains d.Others,
// and does not block.
func (s *Server) SetDirectory(d Directory) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.stopping.Err() != nil {
		return
	}
	earlier := s.directory.Swap(&d)
	for _, e := range d.failedSince(earlier) {
		s.announceSwitch(e)
	}
	steppedDown := earlier.namesSelf() && !d.namesSelf()
	if !steppedDown && (!d.Isolated || time.Since(s.lastDismissal) < dismissalInterval) {
		return
	}
	s.lastDismissal = time.Now()
	var conns []*conn
	for c := range s.conns {
		if c.dismissed.Load() || (c.atLevelOne.Load() && s.subscribers[c] == nil) {
			continue
		}
		if d.Isolated {
			c.refuseOperations(errNoMajority)
		}
		conns = append(conns, c)
	}
	s.stepDown(conns)
}

// stepDown starts the three steps for the given connections. s.mu must be held.
func (s *Server) stepDown(conns []*conn) {
	var clients, subscribers []*conn
	for _, c := range conns {
		if s.subscribers[c] != nil {
			subscribers = append(subscribers, c)
		} else {
			clients = append(clients, c)
			c.dismiss()
		}
	}
	s.running.Go(func() {
		for _, c := range clients {
			<-c.ended
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		if d := s.directory.Load(); !d.namesSelf() {
			s.announceSwitch(d.Self)
		}
		for _, c := range subscribers {
			c.dismiss()
		}
	})
}

// announceSwitch tells the subscribers to leave a node, if there is a master. s.mu must be held.
func (s *Server) announceSwitch(from Endpoint) {
	if to, ok := s.directory.Load().master(); ok {
		fromHost, fromPort := from.hostPort()
		toHost, toPort := to.hostPort()
		s.publish(switchChannel, fmt.Sprintf("%s %s %s %s %s", masterName, fromHost, fromPort, toHost, toPort))
	}
}

func (e Endpoint) hostPort() (host, port string) {
	host, port, _ = net.SplitHostPort(e.Addr) // the node has checked the address
	return host, port
}

// describe returns the fields of e that Sentinel has for all servers, followed by more.
func (e Endpoint) describe(name, flags string, more ...string) command.Reply {
	host, port := e.hostPort()
	fields := command.Map()
	for _, text := range append([]string{"name", name, "ip", host, "port", port, "runid", e.Name, "flags", flags}, more...) {
		fields.Items = append(fields.Items, command.Text(text))
	}
	return fields
}

func (d *Directory) describeMaster() (command.Reply, error) {
	master, ok := d.master()
	if !ok {
		return command.Null, command.Error("MASTERDOWN this node knows no node that can serve; ask another")
	}
	return master.describe(masterName, "master", "role-reported", "master", "config-epoch", "0", "quorum", "1",
		"num-slaves", "0", "num-other-sentinels", strconv.Itoa(len(d.sentinels()))), nil
}

func (d *Directory) describeSentinels() (command.Reply, error) {
	list := command.Array()
	for _, e := range d.sentinels() {
		flags := "sentinel"
		if !e.Up {
			flags = "s_down,sentinel"
		}
		list.Items = append(list.Items, e.describe(e.Name, flags))
	}
	return list, nil
}

// describeReplicas lists none. Some clients reject a replica whose ROLE is master, but read from
// the master if there are no replicas.
func (*Directory) describeReplicas() (command.Reply, error) { return command.Array(), nil }

// aboutMaster returns the handler of a subcommand whose argument is the name of the master.
func aboutMaster(describe func(*Directory) (command.Reply, error)) handler {
	return handler{arity: 3, run: func(c *conn, args [][]byte) (command.Reply, error) {
		if string(args[0]) != masterName {
			return command.Null, errUnknownMaster
		}
		return describe(c.server.directory.Load())
	}}
}

// masters implements SENTINEL MASTERS.
func (c *conn) masters([][]byte) (command.Reply, error) {
	list := command.Array()
	if master, err := c.server.directory.Load().describeMaster(); err == nil {
		list.Items = append(list.Items, master)
	}
	return list, nil
}

// masterAddress implements SENTINEL GET-MASTER-ADDR-BY-NAME.
func (c *conn) masterAddress(args [][]byte) (command.Reply, error) {
	master, ok := c.server.directory.Load().master()
	if !ok || string(args[0]) != masterName {
		return command.NullArray, nil
	}
	host, port := master.hostPort()
	return command.Array(command.Text(host), command.Text(port)), nil
}
