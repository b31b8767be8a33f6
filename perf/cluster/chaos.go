package cluster

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cambiumdb/cambium/internal/tool/cli"
)

// event is a fault to inject into one server during a step.
type event struct {
	Action string        `json:"do"` // "kill" (SIGKILL, then restart) or "stop" (SIGSTOP, then SIGCONT)
	Node   string        `json:"node"`
	At     time.Duration `json:"at_ns"`            // offset from the start of the step
	For    time.Duration `json:"for_ns,omitempty"` // duration; if 0, the fault lasts until the step ends
}

// String formats the event in the syntax of parseChaos.
func (e event) String() string {
	s := fmt.Sprintf("%s:%s@%s", e.Action, e.Node, e.At)
	if e.For > 0 {
		s += "+" + e.For.String()
	}
	return s
}

// SetChaos sets c.Chaos from the value of the flag --chaos.
func (c *Config) SetChaos(s string) (err error) {
	c.Chaos, err = parseChaos(s)
	return err
}

// parseChaos parses a list of events such as "kill:n3@30s,stop:n2@5s+3s" and sorts it by time.
// Events for the same server must not overlap.
func parseChaos(s string) (events []event, err error) {
	if s == "" {
		return nil, nil
	}
	for text := range strings.SplitSeq(s, ",") {
		e, ok := parseEvent(strings.TrimSpace(text))
		if !ok {
			return nil, cli.Usagef("--chaos %q is not an event: write it like kill:n3@30s, kill:n3@30s+5s (restart after 5s) or stop:n2@5s+3s", text)
		}
		events = append(events, e)
	}
	slices.SortStableFunc(events, func(a, b event) int { return cmp.Compare(a.At, b.At) })
	for i, e := range events {
		for _, later := range events[i+1:] {
			if later.Node == e.Node && (e.For == 0 || later.At < e.At+e.For) {
				return nil, cli.Usagef("--chaos: %s overlaps %s on the same server", later, e)
			}
		}
	}
	return events, nil
}

func parseEvent(s string) (e event, ok bool) {
	var when string
	e.Action, s, ok = strings.Cut(s, ":")
	if !ok || (e.Action != "kill" && e.Action != "stop") {
		return e, false
	}
	e.Node, when, ok = strings.Cut(s, "@")
	if !ok || e.Node == "" {
		return e, false
	}
	at, lasts, limited := strings.Cut(when, "+")
	var err error
	if e.At, err = time.ParseDuration(at); err != nil || e.At < 0 {
		return e, false
	}
	if limited {
		e.For, err = time.ParseDuration(lasts)
		ok = err == nil && e.For > 0
	}
	return e, ok
}

// action is the start or the end of an event.
type action struct {
	at   time.Duration
	verb string // kill, shutdown, wipe, start, stop, continue
	node string
}

// schedule returns the actions of events in time order. It omits actions that fall after the end of
// a step of the given length.
func schedule(events []event, length time.Duration) (all []action) {
	undo := map[string]string{"kill": "start", "stop": "continue"}
	for _, e := range events {
		if e.At >= length {
			continue
		}
		all = append(all, action{e.At, e.Action, e.Node})
		if end := e.At + e.For; e.For > 0 && end < length {
			all = append(all, action{end, undo[e.Action], e.Node})
		}
	}
	slices.SortStableFunc(all, func(a, b action) int { return cmp.Compare(a.at, b.at) })
	return all
}
