package ctl

import (
	"cmp"
	"context"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"net"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/status"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/certs"
	"github.com/cambiumdb/cambium/distrib/client"
)

// connection holds the global flags that select a cluster and configure the client.
type connection struct {
	endpoints     []string
	clusterID     string
	namespace     string
	ca, cert, key string
	timeout       time.Duration

	node       string          // Options.Node
	security   *certs.Security // set by credentials; nil without TLS
	flags      *pflag.FlagSet
	onKeys     bool     // the command operates on keys, so CAMBIUM_NAMESPACE applies
	isRetry    bool     // the command names a write that an earlier command may have applied
	inherited  []string // the environment variables that supplied a value
	overriding []string // the flags that replaced the value of an environment variable
}

func (c *connection) bind(f *pflag.FlagSet) {
	c.flags = f
	f.StringVar(&c.clusterID, "cluster-id", "", "refuse nodes of any other cluster (default: the cluster of the first endpoint that answers)")
	f.StringVar(&c.namespace, "namespace", "", "namespace for cluster keys")
	f.DurationVar(&c.timeout, "timeout", cmp.Or(c.timeout, 5*time.Second), "timeout for connecting to a cluster and for each operation")
	if c.node != "" {
		return
	}
	f.StringSliceVar(&c.endpoints, "endpoint", nil, "comma-separated host:port addresses of cluster nodes; one reachable node is enough")
	f.StringVar(&c.ca, "ca", "", "certificate file of the cluster's CA; without it, TLS is off")
	f.StringVar(&c.cert, "cert", "", "client certificate file")
	f.StringVar(&c.key, "key", "", "private key file for --cert")
	for _, name := range environmentFlags {
		f.Lookup(name).Usage += " [$" + variableOf(name) + "]"
	}
}

// credentials returns the TLS credentials, or nil if no TLS flag is set.
func (c *connection) credentials() (credentials.TransportCredentials, error) {
	if c.node != "" && c.onKeys {
		return newSingleNode(c.node), nil
	}
	if c.ca == "" && c.cert == "" && c.key == "" {
		return nil, nil
	}
	var missing []string
	for _, f := range []struct{ flag, value, file string }{
		{"ca", c.ca, "CA certificate"},
		{"cert", c.cert, "client certificate"},
		{"key", c.key, "private key"},
	} {
		if f.value == "" {
			missing = append(missing, fmt.Sprintf("--%s is missing: set it or %s to the path of the %s", f.flag, variableOf(f.flag), f.file))
		}
	}
	if len(missing) > 0 {
		return nil, usagef("%s; kvctl cert create-client creates a certificate and key", strings.Join(missing, "; "))
	}
	security, err := certs.Load(certs.Files{CA: c.ca, Cert: c.cert, Key: c.key})
	if err != nil {
		return nil, usagef("%w", err)
	}
	c.security = security
	return security.Client(), nil
}

// prepare reads the environment, and validates --endpoint and --timeout.
func (c *connection) prepare() error {
	if c.node != "" {
		c.endpoints = []string{c.node}
	} else if err := c.readEnvironment(); err != nil {
		return err
	}
	if len(c.endpoints) == 0 {
		return usagef("--endpoint is missing: set it or CAMBIUM_ENDPOINT to the host:port of a node, or to a comma-separated list")
	}
	if c.timeout <= 0 {
		return usagef("--timeout %s: want a positive duration", c.timeout)
	}
	for i, e := range c.endpoints {
		e = strings.TrimSpace(e)
		c.endpoints[i] = e
		if host, port, err := net.SplitHostPort(e); err != nil || host == "" || port == "" {
			return usagef("%s %q: want host:port of a node", c.source("endpoint"), e)
		}
	}
	return nil
}

// withClient connects to the cluster, calls do and closes the client.
func (a *app) withClient(ctx context.Context, do func(c *client.Client) error) error {
	if err := a.conn.prepare(); err != nil {
		return err
	}
	creds, err := a.conn.credentials()
	if err != nil {
		return err
	}
	c, err := client.Open(ctx, client.Options{
		Endpoints:   a.conn.endpoints,
		ClusterID:   a.conn.clusterID,
		Credentials: creds,
		Timeout:     a.conn.timeout,
		Namespace:   a.conn.namespace,
	})
	if errors.Is(err, client.ErrInvalid) {
		return err
	}
	if err != nil {
		suggestion := "check that the cluster is running and that " + a.conn.source("endpoint") + " is the gRPC address of a node"
		if creds == nil { // a node with TLS closes the connection without an explanation
			suggestion += "; a cluster with TLS needs --ca, --cert and --key"
		} else if strings.Contains(err.Error(), "certificate") { // gRPC keeps only the text of a TLS error
			suggestion = "check the files of --ca and --cert, and the node's certificate, with kvctl cert inspect FILE"
		}
		if a.conn.isRetry {
			return &statusError{code: exitUnknown, err: fmt.Errorf("%w; an earlier attempt may have been applied", err), suggestion: suggestion}
		}
		return &statusError{code: exitUnavailable, err: err, suggestion: suggestion}
	}
	defer c.Close()
	return do(c)
}

// keyArgs returns the arguments that select the key arg in a suggested command, including
// --namespace if it is set.
func (a *app) keyArgs(arg string) string {
	if a.conn.namespace == "" {
		return arg
	}
	return "--namespace " + a.conn.namespace + " " + arg
}

// levelFlags are the flags that select the consistency level.
type levelFlags struct {
	consistency string
	nodes       int
	strict      bool
}

// bind adds the flags to cmd. It adds --write if write is set, and --read otherwise.
func (l *levelFlags) bind(cmd *cobra.Command, write bool) {
	f := cmd.Flags()
	f.StringVar(&l.consistency, "consistency", client.Quorum.String(), "consistency level: one, quorum, all or linearizable")
	if write {
		f.IntVarP(&l.nodes, "write", "w", 0, "number of nodes that must acknowledge the write (W), instead of --consistency")
		cmd.MarkFlagsMutuallyExclusive("write", "consistency")
	} else {
		f.IntVarP(&l.nodes, "read", "r", 0, "number of nodes that must answer (R), instead of --consistency")
		cmd.MarkFlagsMutuallyExclusive("read", "consistency")
	}
	f.BoolVar(&l.strict, "strict", false, "count only the key's replicas, not fallback nodes")
	_ = cmd.RegisterFlagCompletionFunc("consistency",
		cobra.FixedCompletions([]string{"one", "quorum", "all", "linearizable"}, cobra.ShellCompDirectiveNoFileComp))
}

func (l *levelFlags) level() (client.Level, error) {
	c, err := client.ParseConsistency(l.consistency)
	if err != nil {
		return client.Level{}, usagef("--%w", err)
	}
	if l.nodes < 0 {
		return client.Level{}, usagef("-r or -w is %d: want a number from 1 to the replication factor", l.nodes)
	}
	return client.Level{Consistency: c, Nodes: l.nodes, Strict: l.strict}, nil
}

// expiryFlags are the flags that limit the lifetime of a value in a cluster.
type expiryFlags struct {
	ttl     time.Duration
	expires string
	flags   *pflag.FlagSet // distinguishes --ttl 0 from an absent flag; nil for a delete
}

func (e *expiryFlags) bind(cmd *cobra.Command) {
	e.flags = cmd.Flags()
	e.flags.DurationVar(&e.ttl, "ttl", 0, ttlUsage)
	e.flags.StringVar(&e.expires, "expires", "", "expiry time of the value, such as 2030-01-02T15:04:05Z, instead of --ttl")
	cmd.MarkFlagsMutuallyExclusive("ttl", "expires")
}

// expiry validates the flags. At most one of the results is not zero.
func (e *expiryFlags) expiry() (ttl time.Duration, expires time.Time, err error) {
	switch {
	case e.flags == nil:
	case e.flags.Changed("ttl") && e.ttl <= 0:
		err = usagef("--ttl %v: want a positive duration; omit --ttl for a value that never expires", e.ttl)
	case e.flags.Changed("expires"):
		if expires, err = time.Parse(time.RFC3339, e.expires); err != nil || expires.IsZero() {
			err = usagef("--expires %q: want an RFC 3339 time, such as 2030-01-02T15:04:05Z", e.expires)
		}
	}
	return e.ttl, expires, err
}

// tokenFlag is the value of --context or --ticket, in base64. An empty argument is an error,
// because a script with an unset variable would otherwise overwrite the key.
type tokenFlag struct{ text *string }

func (t *tokenFlag) String() string { return "" }
func (t *tokenFlag) Type() string   { return "string" }

func (t *tokenFlag) Set(s string) error {
	t.text = &s
	return nil
}

// decode returns the token, or nil if the flag is absent. An error names the flag and the source
// from which the user should copy its value.
func (t *tokenFlag) decode(flag, source string) ([]byte, error) {
	if t.text == nil {
		return nil, nil
	}
	token, err := base64.StdEncoding.DecodeString(*t.text)
	if err != nil { // the HTTP API uses the other alphabet
		token, err = base64.RawURLEncoding.DecodeString(*t.text)
	}
	if err != nil || len(token) == 0 {
		return nil, usagef("%s %q: want base64, as printed by %s", flag, *t.text, source)
	}
	return token, nil
}

func (t *tokenFlag) context() ([]byte, error) { return t.decode("--context", "get -o json") }

// opFlags are --op and --since, which together identify a linearizable write.
type opFlags struct {
	op, since string
	flags     *pflag.FlagSet // distinguishes an empty argument from an absent flag; nil for a batch
}

func (o *opFlags) bind(cmd *cobra.Command, opUsage string) {
	o.flags = cmd.Flags()
	o.flags.StringVar(&o.op, "op", "", opUsage)
	o.flags.StringVar(&o.since, "since", "", "with --op, the number from the same error, or an RFC 3339 time from just before the first attempt")
	cmd.MarkFlagsRequiredTogether("op", "since")
}

// parse validates the flags. Both results are zero if the flags are absent.
func (o *opFlags) parse() (id distrib.OpID, since distrib.Timestamp, err error) {
	if o.flags == nil || !o.flags.Changed("op") {
		return id, 0, nil
	}
	b, err := hex.DecodeString(strings.ReplaceAll(o.op, "-", ""))
	if err != nil || len(b) != len(id) || distrib.OpID(b) == (distrib.OpID{}) {
		return id, 0, usagef("--op %q: want an operation ID of %d hexadecimal digits, not all zero", o.op, 2*len(id))
	}
	if n, err := strconv.ParseUint(o.since, 10, 64); err == nil {
		since = distrib.Timestamp(n)
	} else if t, err := time.Parse(time.RFC3339, o.since); err == nil && t.Unix() > 0 {
		since = distrib.TimestampOf(t)
	}
	if since == 0 {
		return id, 0, usagef("--since %q: want the number from the error of the write, or an RFC 3339 time such as 2030-01-02T15:04:05Z", o.since)
	}
	return distrib.OpID(b), since, nil
}

const newOperationSuggestion = "repeat the write without --op, or with a new operation ID"

// opArgs returns the flags that identify the linearizable write that failed with e.
func opArgs(e *client.Error) string { return fmt.Sprintf("--op %x --since %d", e.OpID[:], e.Since) }

// formatOp returns id in the form that --op takes, or "" if id is zero.
func formatOp(id distrib.OpID) string {
	if id == (distrib.OpID{}) {
		return ""
	}
	return hex.EncodeToString(id[:])
}

// classifyClusterError is like classify for errors from a cluster. It returns exitOK for any other
// error.
func (a *app) classifyClusterError(err error) (code int, suggestion string) {
	if e, ok := errors.AsType[*client.Error](err); ok {
		suggestion = e.Suggestion
		switch {
		case e.Outcome == client.Unknown:
			code = exitUnknown
			key := a.keyArgs(fmt.Sprintf("%q", e.Key))
			switch {
			case strings.Contains(suggestion, "kvctl"): // the node has suggested a command
			case e.OpID == distrib.OpID{}:
				suggestion = "kvctl get " + key
			default:
				suggestion = fmt.Sprintf("kvctl resolve %s %s to find out whether the write was applied, or retry it with the same --op and --since",
					key, opArgs(e))
			}
		case errors.Is(e, client.ErrMismatch):
			code = exitNotFound
		case errors.Is(e, client.ErrInvalid), errors.Is(e, client.ErrIDReused):
			code = exitUsage
		case errors.Is(e, client.ErrAborted):
			code, suggestion = exitUnavailable, newOperationSuggestion
		default:
			code = exitUnavailable
		}
		return code, suggestion
	}
	var s interface{ GRPCStatus() *status.Status }
	if !errors.As(err, &s) {
		return exitOK, ""
	}
	switch s.GRPCStatus().Code() {
	case codes.InvalidArgument, codes.NotFound, codes.FailedPrecondition, codes.AlreadyExists, codes.OutOfRange:
		return exitUsage, ""
	case codes.PermissionDenied, codes.Unauthenticated:
		return exitUnavailable, "a certificate with the necessary role; see kvctl cert create-client --help"
	}
	return exitUnavailable, "kvctl cluster status"
}

// wrapCallError adds the operation and the node to an RPC error, and strips the gRPC boilerplate
// from its message.
func wrapCallError(op, node string, err error) error {
	if err == nil {
		return nil
	}
	return &callError{fmt.Sprintf("%s: node %s: %s", op, node, client.SimplifyRPCError(err)), err}
}

type callError struct {
	message string
	err     error
}

func (e *callError) Error() string { return e.message }
func (e *callError) Unwrap() error { return e.err }
