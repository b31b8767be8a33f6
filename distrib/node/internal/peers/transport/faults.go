package transport

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"github.com/cambiumdb/cambium/distrib/api"
)

// Faults injects network and clock faults into one node, for tests and the demo. The zero value and
// a nil pointer inject none.
//
// Messages are dropped silently, as in a real partition: connections stay open, and a request waits
// until its context is done.
type Faults struct {
	config      atomic.Pointer[faultConfig]
	clockOffset atomic.Int64
}

type faultConfig struct {
	dropTo, dropFrom, delayFrom []string
	delay                       time.Duration
	replaced                    chan struct{} // closed by the next Set
}

// Set replaces the current faults. Messages to the nodes in dropTo and from the nodes in dropFrom
// are dropped. Incoming requests are delayed by delay, or only those from the nodes in delayFrom
// if there are any.
func (f *Faults) Set(dropTo, dropFrom []string, delay time.Duration, delayFrom ...string) {
	var next *faultConfig
	if len(dropTo) > 0 || len(dropFrom) > 0 || delay > 0 {
		next = &faultConfig{slices.Clone(dropTo), slices.Clone(dropFrom), slices.Clone(delayFrom), delay, make(chan struct{})}
	}
	if old := f.config.Swap(next); old != nil {
		close(old.replaced)
	}
}

// DropsTo reports whether messages to the named node are dropped.
func (f *Faults) DropsTo(name string) bool {
	if f == nil {
		return false
	}
	cfg := f.config.Load()
	return cfg != nil && slices.Contains(cfg.dropTo, name)
}

// DropsFrom reports whether messages from the named node are dropped.
func (f *Faults) DropsFrom(name string) bool {
	if f == nil {
		return false
	}
	cfg := f.config.Load()
	return cfg != nil && slices.Contains(cfg.dropFrom, name)
}

// delay holds back a request from the named node, at most until its deadline or the end of ctx. A
// transfer has no deadline, so the next Set ends its delay instead.
func (f *Faults) delay(ctx context.Context, from string, deadline time.Time) {
	if f == nil {
		return
	}
	cfg := f.config.Load()
	if cfg == nil || cfg.delay <= 0 || (len(cfg.delayFrom) > 0 && !slices.Contains(cfg.delayFrom, from)) {
		return
	}
	wait, replaced := cfg.delay, cfg.replaced
	if !deadline.IsZero() {
		wait, replaced = min(wait, time.Until(deadline)), nil
	}
	select {
	case <-time.After(wait):
	case <-replaced:
	case <-ctx.Done():
	}
}

// SetClockOffset sets the error of the clock that Now returns.
func (f *Faults) SetClockOffset(d time.Duration) { f.clockOffset.Store(int64(d)) }

// Now returns the wall clock plus the injected offset. f must not be nil.
func (f *Faults) Now() time.Time { return time.Now().Add(time.Duration(f.clockOffset.Load())) }

// FaultsService is the gRPC service that sets the faults of a node.
type FaultsService struct {
	api.UnimplementedFaultsServer
	Faults *Faults
}

// Set implements api.FaultsServer.
func (s *FaultsService) Set(_ context.Context, r *api.FaultsRequest) (*api.FaultsResponse, error) {
	s.Faults.Set(r.GetDropTo(), r.GetDropFrom(), time.Duration(r.GetDelayMs())*time.Millisecond, r.GetDelayFrom()...)
	if r.ClockOffsetMs != nil {
		s.Faults.SetClockOffset(time.Duration(r.GetClockOffsetMs()) * time.Millisecond)
	}
	return &api.FaultsResponse{}, nil
}
