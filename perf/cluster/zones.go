package cluster

import (
	"context"
	"fmt"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/cambiumdb/cambium/distrib/api"
)

// zoneOf returns the zone of the server with the given index, or "" if there are no zones.
func (c Config) zoneOf(server int) string {
	if c.Zones == 0 {
		return ""
	}
	return fmt.Sprintf("z%d", server%c.Zones+1)
}

// zoneDelay returns the faults that make a server delay the requests from other zones, or nil if
// there is no delay. Responses are not delayed, so each round trip is delayed once.
func (c Config) zoneDelay(server int) *api.FaultsRequest {
	faults := &api.FaultsRequest{DelayMs: uint32(c.ZoneDelay.Milliseconds())}
	for i, name := range c.serverNames() {
		if c.zoneOf(i) != c.zoneOf(server) {
			faults.DelayFrom = append(faults.DelayFrom, name)
		}
	}
	if faults.DelayMs == 0 || len(faults.DelayFrom) == 0 {
		return nil
	}
	return faults
}

// start starts the server and injects its faults, which a new process does not have.
func (sv *server) start(ctx context.Context) error {
	if err := sv.Start(ctx, sv.command); err != nil || sv.faults == nil {
		return err
	}
	conn, err := api.Dial(sv.addr, insecure.NewCredentials())
	if err != nil {
		return err
	}
	defer conn.Close()
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	if _, err := api.NewFaultsClient(conn).Set(ctx, sv.faults, grpc.WaitForReady(true)); err != nil {
		return fmt.Errorf("set the zone delay of %s: %w", sv.Name, err)
	}
	return nil
}
