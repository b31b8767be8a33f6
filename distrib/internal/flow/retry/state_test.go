package retry

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/datadriven"
	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/api"
)

// TestState runs testdata/retry. The input of each case is a list of events, and the
// output shows the step that follows each event.
//
//	go candidates=N tokens=N
//	EVENT..
func TestState(t *testing.T) {
	verdicts := map[string]Verdict{
		"ok": OK, "failed": Failed, "unknown": Unknown, "overloaded": Overloaded,
		"rejected": Rejected, "aborted": Aborted, "expired": HistoryExpired,
	}
	datadriven.RunTest(t, "testdata/retry", func(t *testing.T, d *datadriven.TestData) string {
		candidates, tokens := 3, 9
		d.MaybeScanArgs(t, "candidates", &candidates)
		d.MaybeScanArgs(t, "tokens", &tokens)
		c := State{candidates: candidates, attemptsLeft: MaxAttempts, takeToken: func() bool {
			tokens--
			return tokens >= 0
		}}
		var b strings.Builder
		show := func(event string, s Step) {
			next := [...]string{"wait", "send", "pause", "succeed", "give up"}[s.Action]
			switch s.Action {
			case Send:
				next += fmt.Sprintf(" to %d", s.Candidate)
			case GiveUp:
				next += map[bool]string{false: " FAILED", true: " UNKNOWN"}[c.Ambiguous()]
			}
			fmt.Fprintf(&b, "%-11s %s\n", event, next)
		}
		show("", c.Start())
		for event := range strings.FieldsSeq(d.Input) {
			var s Step
			switch event {
			case "sent":
				s = c.OnSent()
			case "unsent":
				s = c.OnSendFailed(false)
			case "withdrawn":
				s = c.OnWithdrawn()
			case "lost":
				s = c.OnStreamLost()
			case "slow":
				s = c.OnHedgeTimer(false)
			case "silent":
				s = c.OnHedgeTimer(true)
			case "resumed":
				s = c.OnPauseEnd()
			case "deadline":
				s = Step{Action: GiveUp}
			default:
				v, ok := verdicts[event]
				require.True(t, ok, "%s: unknown event %s", d.Pos, event)
				s = c.OnResponse(v, time.Millisecond)
			}
			show(event, s)
		}
		return b.String()
	})
}

// TestHotKeyBackoff checks that the pauses honor the hint and grow, that they spend no retry
// tokens, and that the operation gives up before its deadline.
func TestHotKeyBackoff(t *testing.T) {
	c := State{candidates: 3, attemptsLeft: MaxAttempts, takeToken: func() bool { panic("a token was spent") }}
	var pauses []time.Duration
	left := 5 * time.Second
	for s := c.Start(); s.Action == Send; s = c.OnPauseEnd() {
		require.Equal(t, len(pauses)%3, s.Candidate)
		c.OnSent()
		if s = c.OnHotKey(s.Candidate+1, 200*time.Millisecond, left); s.Action == GiveUp {
			break
		}
		pauses, left = append(pauses, s.Delay), left-s.Delay
	}
	require.Equal(t, "[200ms 400ms 800ms 1s 1s]", fmt.Sprint(pauses))
	require.False(t, c.Ambiguous())
}

// A hedged attempt that fails later must not hide why no attempt can succeed.
func TestReported(t *testing.T) {
	tooLarge := &api.Failure{Reason: api.ReasonTooLarge, Outcome: api.Failure_FAILED}
	overloaded := &api.Failure{Reason: api.ReasonOverloaded, Outcome: api.Failure_FAILED}
	unknown := &api.Failure{Reason: api.ReasonTimeout, Outcome: api.Failure_UNKNOWN}
	for _, test := range []struct{ first, second, want *api.Failure }{
		{tooLarge, overloaded, tooLarge}, {overloaded, tooLarge, tooLarge}, {tooLarge, unknown, unknown}, {unknown, tooLarge, unknown},
	} {
		var s State
		for _, f := range []*api.Failure{test.first, test.second} {
			s.Classify(&api.SessionResponse{Result: &api.SessionResponse_Failure{Failure: f}}, true)
		}
		require.Same(t, test.want, s.Reported())
	}
}

func TestThrottler(t *testing.T) {
	b := Throttler{Every: 20, Burst: 10}
	taken := 0
	for range 10_001 {
		for b.Take() {
			taken++
		}
		b.Earn()
	}
	require.Equal(t, 10+10_000/20, taken)
	for range 10_000 {
		b.Earn()
	}
	for range b.Burst {
		require.True(t, b.Take())
	}
	require.False(t, b.Take(), "the burst must be limited")
	b.Refund()
	require.True(t, b.Take())
}
