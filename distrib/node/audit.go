package node

import (
	"context"
	"log/slog"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/cambiumdb/cambium/distrib/certs"
)

// maxAuditBytes limits the length of a request in the audit log.
const maxAuditBytes = 1024

// auditEntry logs one administrative action: once before the node acts, so that a crash cannot hide
// the action, and once with the result.
type auditEntry struct {
	handler slog.Handler
	begun   bool
}

func (n *Node) newAuditEntry(action string, caller *certs.Identity, from string) *auditEntry {
	attrs := []slog.Attr{slog.String("audit", action), slog.String("caller", caller.String()), slog.String("from", from)}
	if caller != nil {
		attrs = append(attrs, slog.String("serial", caller.Serial))
	}
	return &auditEntry{handler: n.cfg.Logger.Handler().WithAttrs(attrs)}
}

// log bypasses the logger's level, because a quieter log must not lose its audit trail.
func (a *auditEntry) log(message string, args ...any) {
	r := slog.NewRecord(time.Now(), slog.LevelInfo, message, 0)
	r.Add(args...)
	_ = a.handler.Handle(context.Background(), r) // there is no other place to report a failing log
}

func (a *auditEntry) begin(request string) {
	if len(request) > maxAuditBytes {
		request = strings.ToValidUTF8(request[:maxAuditBytes], "") + ".."
	}
	a.begun = true
	a.log("administrative action requested", "request", request)
}

// beginWith logs a request, unless the entry has already logged one.
func (a *auditEntry) beginWith(request proto.Message) {
	if !a.begun {
		text, _ := protojson.Marshal(request) // a decoded message is valid, and so are the node's own
		a.begin(string(text))
	}
}

// received logs the first request of a call, unless receiving it has failed. It returns err.
func (a *auditEntry) received(request any, err error) error {
	if m, ok := request.(proto.Message); ok && err == nil {
		a.beginWith(m)
	}
	return err
}

func (a *auditEntry) finish(err error) {
	s := status.Convert(err)
	if err != nil {
		a.log("administrative action failed", "code", s.Code().String(), "error", s.Message())
		return
	}
	a.log("administrative action succeeded")
}

// auditedStream passes the requests of a stream to an auditEntry.
type auditedStream struct {
	grpc.ServerStream
	audit *auditEntry
}

// RecvMsg implements grpc.ServerStream.
func (s auditedStream) RecvMsg(m any) error { return s.audit.received(m, s.ServerStream.RecvMsg(m)) }
