package main

import (
	"context"
	"log/slog"
	"time"

	"github.com/coreos/go-systemd/v22/daemon"
)

// startupGrace is how long systemctl start waits for a node that neither serves nor fails. Most
// wrong settings fail sooner, whereas healing and waiting for other nodes have no bound.
const startupGrace = 5 * time.Second

// awaitStartup runs startup and returns its error. It calls started once startup has succeeded or
// has run for startupGrace.
//
// Once ctx is done, awaitStartup waits for at most drainTimeout, because the replay of a WAL cannot
// be canceled. The caller must then exit, which is as safe as a crash.
func awaitStartup(ctx context.Context, startup func() error, started func()) error {
	result := make(chan error, 1)
	go func() { result <- startup() }()
	grace := time.After(startupGrace)
	for ctx.Err() == nil {
		select {
		case err := <-result:
			if err == nil && grace != nil {
				started()
			}
			return err
		case <-grace:
			grace = nil
			started()
		case <-ctx.Done():
		}
	}
	select {
	case err := <-result:
		return err
	case <-time.After(drainTimeout):
		return ctx.Err()
	}
}

// notifySystemd lets systemctl start return. It does nothing unless systemd runs the process.
func notifySystemd(log *slog.Logger) {
	if _, err := daemon.SdNotify(false, daemon.SdNotifyReady); err != nil {
		log.Warn("failed to notify systemd of the start", "error", err)
	}
}
