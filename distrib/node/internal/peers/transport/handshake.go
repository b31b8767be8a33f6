package transport

import (
	"fmt"
	"strconv"

	"google.golang.org/grpc/metadata"

	"github.com/cambiumdb/cambium/distrib/internal/base/version"
)

// The gRPC metadata keys that both sides send when a stream opens. The strings are part of the wire
// format.
const (
	keyProtocol    = "cambium-protocol" // the client's window, or the server's choice from it
	keyCluster     = "cambium-cluster"
	keyNode        = "cambium-node"
	keyName        = "cambium-name"
	keyIncarnation = "cambium-run"
	keyTo          = "cambium-to" // ID of the intended recipient
)

func (i Identity) metadata(to uint64, protocol version.Window) metadata.MD {
	return metadata.Pairs(
		keyProtocol, protocol.String(), keyCluster, i.ClusterID,
		keyNode, strconv.FormatUint(i.Node, 10), keyName, i.Name, keyIncarnation, strconv.FormatUint(i.Incarnation, 10), keyTo, strconv.FormatUint(to, 10),
	)
}

// single returns the value of a key that occurs once in md, and otherwise "".
func single(md metadata.MD, key string) string {
	if v := md.Get(key); len(v) == 1 {
		return v[0]
	}
	return ""
}

// negotiate returns the protocol version for a stream whose other side has sent md.
func negotiate(own version.Window, md metadata.MD) (uint32, error) {
	return own.Negotiate(single(md, keyName), version.Parse(single(md, keyProtocol)))
}

// checkPeer validates a caller's handshake against this node's identity i, and returns the caller's
// identity.
func (i Identity) checkPeer(md metadata.MD) (from Identity, err error) {
	get := func(key string) string { return single(md, key) }
	if c := get(keyCluster); c != i.ClusterID {
		return from, fmt.Errorf("node %q belongs to cluster %q, but this node belongs to %q; one of them was given an address in the other cluster",
			get(keyName), c, i.ClusterID)
	}
	if get(keyTo) != strconv.FormatUint(i.Node, 10) {
		return from, fmt.Errorf("node %q tried to reach another node, but this is %s; that node has moved, or this node took over its address",
			get(keyName), i.Name)
	}
	from = Identity{ClusterID: i.ClusterID, Name: get(keyName)}
	if from.Node, err = strconv.ParseUint(get(keyNode), 10, 64); err != nil || from.Node == 0 {
		return from, fmt.Errorf("node %q sent the invalid node ID %q, want a positive integer", from.Name, get(keyNode))
	}
	if from.Incarnation, err = strconv.ParseUint(get(keyIncarnation), 10, 64); err != nil {
		return from, fmt.Errorf("node %q sent the invalid incarnation %q, want an integer", from.Name, get(keyIncarnation))
	}
	return from, nil
}
