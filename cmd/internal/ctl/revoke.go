package ctl

import (
	"context"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/certs"
	"github.com/cambiumdb/cambium/distrib/client"
	"github.com/cambiumdb/cambium/internal/tool/inspect"
)

// revocation describes an entry of the cluster's list of revoked certificates.
type revocation struct {
	Serial      string    `json:"serial,omitempty"`
	Client      string    `json:"client,omitempty"`
	Time        time.Time `json:"time"`
	Unconfirmed []string  `json:"unconfirmed,omitempty"`
}

func revocationOf(m *api.Revocation) *revocation {
	return &revocation{Serial: m.GetSerial(), Client: m.GetClient(), Time: time.UnixMilli(m.GetTimeMs()).UTC()}
}

// WriteText implements inspect.Report.
func (r *revocation) WriteText(w io.Writer, _ inspect.Style) {
	subject := "certificate " + r.Serial
	if r.Client != "" {
		subject = "all certificates of client " + r.Client
	}
	fmt.Fprintf(w, "%s: revoked on %s\n", subject, r.Time.Format(time.DateTime))
	if len(r.Unconfirmed) > 0 {
		fmt.Fprintf(w, "not confirmed by %s; a node enforces it as soon as it reaches the cluster\n", strings.Join(r.Unconfirmed, ", "))
	}
}

const revokeHelp = `Select one certificate or token by its file or with --serial, or all those of a client with
--client. The nodes close the affected connections and refuse further requests, without a
restart. A revocation cannot be undone. It needs the role admin and a quorum of etcd.

A revoked node loses its etcd member, and the others replace their gossip key. The command
fails if etcd would have no quorum without that node.`

// minSerialDigits is a length that the random 127-bit serial numbers of kvctl cert practically
// always reach. Those of another CA may be shorter.
const minSerialDigits = 24

func (a *app) revokeCommand() *cobra.Command {
	var q api.Revocation
	cmd := a.command("revoke [FILE]", "make a cluster refuse a certificate", revokeHelp, 1, func(ctx context.Context, args []string) error {
		if len(args) == 1 {
			infos, err := certs.Inspect(args[0], time.Now())
			if err != nil {
				return certError(err)
			}
			if kind := certs.Kind(infos[0].Kind); kind != certs.Client && kind != certs.Node && kind != "token" {
				return usagef("%s is not a node or client certificate; to stop trusting a CA, remove it from the nodes' CA files", args[0])
			}
			q.Serial = infos[0].Serial
		} else if serial, err := certs.ParseSerial(q.Serial); err == nil && len(serial) < minSerialDigits {
			fmt.Fprintf(a.stderr,
				"warning: --serial %s is shorter than the serial numbers that kvctl cert creates; a part of a serial number revokes nothing\n", q.Serial)
		} else if q.Client != "" {
			fmt.Fprintf(a.stderr, "warning: the cluster cannot check that a client named %q exists, and a mistyped name revokes nothing; "+
				"compare it with kvctl cert inspect FILE\n", q.Client)
		}
		return a.withAccessAPI(ctx, q.Serial, func(ctx context.Context, c api.AccessClient, node string) error {
			m, err := c.Revoke(ctx, &q)
			if err != nil {
				return wrapCallError("cert revoke", node, err)
			}
			r := revocationOf(m.GetRevocation())
			r.Unconfirmed = m.GetUnconfirmed()
			return a.printer(false).Report(r)
		})
	})
	cmd.Args = func(cmd *cobra.Command, args []string) error {
		given := len(args)
		for _, flag := range []string{"serial", "client"} {
			if cmd.Flags().Changed(flag) {
				given++
			}
		}
		if given != 1 {
			return fmt.Errorf("%s: want exactly one of FILE, --serial and --client", cmd.CommandPath())
		}
		return nil
	}
	cmd.ValidArgsFunction = nil
	cmd.Flags().StringVar(&q.Serial, "serial", "", "whole serial number of the certificate, in hexadecimal")
	cmd.Flags().StringVar(&q.Client, "client", "", "name of a client; also revokes future certificates with this name")
	return cmd
}

func (a *app) revokedCommand() *cobra.Command {
	return a.command("revoked", "list the certificates that a cluster refuses", "", 0, func(ctx context.Context, _ []string) error {
		return a.withAccessAPI(ctx, "", func(ctx context.Context, c api.AccessClient, node string) error {
			m, err := c.Revoked(ctx, &api.RevokedRequest{})
			if err != nil {
				return wrapCallError("cert revoked", node, err)
			}
			p := a.printer(false)
			p.BeginList("revoked")
			for _, r := range m.GetRevocations() {
				if err := p.Item(revocationOf(r)); err != nil {
					return err
				}
			}
			return p.Close(nil)
		})
	})
}

func (a *app) rotateGossipKeyCommand() *cobra.Command {
	return a.command("rotate-gossip-key", "replace the key that encrypts gossip",
		"The nodes switch to a new random key without a restart. It needs a quorum of etcd.", 0, func(ctx context.Context, _ []string) error {
			return a.withAccessAPI(ctx, "", func(ctx context.Context, c api.AccessClient, node string) error {
				m, err := c.RotateGossipKey(ctx, &api.RotateGossipKeyRequest{})
				if err != nil {
					return wrapCallError("cluster rotate-gossip-key", node, err)
				}
				return a.printer(false).Report(&keyRotation{m.GetUnconfirmed()})
			})
		})
}

// keyRotation is the result of kvctl cluster rotate-gossip-key.
type keyRotation struct {
	Unconfirmed []string `json:"unconfirmed,omitempty"`
}

// WriteText implements inspect.Report.
func (r *keyRotation) WriteText(w io.Writer, _ inspect.Style) {
	fmt.Fprintln(w, "rotated the gossip key; the nodes refuse the previous one in a few seconds")
	if len(r.Unconfirmed) > 0 {
		fmt.Fprintf(w, "not confirmed by %s; a node gets the key as soon as it reaches the cluster\n", strings.Join(r.Unconfirmed, ", "))
	}
}

// withAccessAPI is like withClusterAPI, for the Access service. distrusted is a serial number, or
// empty. The call avoids the node with that certificate, which could ignore its own revocation.
func (a *app) withAccessAPI(ctx context.Context, distrusted string, do func(ctx context.Context, c api.AccessClient, node string) error) error {
	return a.withClient(ctx, func(c *client.Client) error {
		ctx, cancel := context.WithTimeout(ctx, 2*a.conn.timeout) // to connect, and to call
		defer cancel()
		if serial, err := certs.ParseSerial(distrusted); err == nil && a.conn.security != nil && len(c.Members()) > 1 {
			a.conn.security.Revoke(certs.Revocation{Serial: serial})
		}
		_, node, err := c.Cluster(ctx)
		if err != nil {
			return fmt.Errorf("the cluster is unchanged: %w", err)
		}
		conn, err := c.ConnTo(node)
		if err != nil {
			return err
		}
		return do(ctx, api.NewAccessClient(conn), node)
	})
}
