package resp

import (
	"net"
	"strconv"

	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/resp/command"
)

const (
	masterName = "cambium"

	errUnknownMaster command.Error = "ERR No such master with that name: use " + masterName
)

// sentinels returns the other nodes, without those whose address is already listed. Nodes behind
// a load balancer may share one.
func (d *Endpoints) sentinels() (list []Endpoint) {
	listed := map[string]bool{d.Self.Addr: true}
	for _, e := range d.Others {
		if !listed[e.Addr] {
			listed[e.Addr] = true
			list = append(list, e)
		}
	}
	return list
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

func (d *Endpoints) describeMaster() (command.Reply, error) {
	master, ok := d.master()
	if !ok {
		return command.Null, command.Error("MASTERDOWN this node knows no available master: ask another node")
	}
	return master.describe(masterName, "master", "role-reported", "master", "config-epoch", "0", "quorum", "1",
		"num-slaves", "0", "num-other-sentinels", strconv.Itoa(len(d.sentinels()))), nil
}

func (d *Endpoints) describeSentinels() (command.Reply, error) {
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
func (*Endpoints) describeReplicas() (command.Reply, error) { return command.Array(), nil }

// aboutMaster returns the handler of a subcommand whose argument is the name of the master.
func aboutMaster(describe func(*Endpoints) (command.Reply, error)) handler {
	return handler{arity: 3, run: func(c *conn, args [][]byte) (command.Reply, error) {
		if string(args[0]) != masterName {
			return command.Null, errUnknownMaster
		}
		return describe(c.awaitEndpoints())
	}}
}

// masters implements SENTINEL MASTERS.
func (c *conn) masters([][]byte) (command.Reply, error) {
	list := command.Array()
	if master, err := c.awaitEndpoints().describeMaster(); err == nil {
		list.Items = append(list.Items, master)
	}
	return list, nil
}

// masterAddress implements SENTINEL GET-MASTER-ADDR-BY-NAME.
func (c *conn) masterAddress(args [][]byte) (command.Reply, error) {
	master, ok := c.awaitEndpoints().master()
	if !ok || string(args[0]) != masterName {
		return command.NullArray, nil
	}
	host, port := master.hostPort()
	return command.Array(command.Text(host), command.Text(port)), nil
}
