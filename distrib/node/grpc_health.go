package node

import (
	"google.golang.org/grpc/health"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
)

// healthServer is gRPC's health service. The node reports only on the empty service name.
type healthServer struct{ *health.Server }

// Watch implements healthpb.HealthServer. It replaces all other names with one, because
// health.Server never frees a name that a client has watched.
func (s healthServer) Watch(q *healthpb.HealthCheckRequest, stream healthpb.Health_WatchServer) error {
	if q.Service != "" {
		q.Service = "unknown"
	}
	return s.Server.Watch(q, stream)
}
