package client

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/datadriven"
	"github.com/stretchr/testify/require"
)

// TestRetryState runs testdata/retry. The input of each case is a list of events, and the
// output shows the step that follows each event.
//
//	go candidates=N tokens=N
//	EVENT..
func TestRetryState(t *testing.T) {
	verdicts := map[string]verdict{
		"ok": verdictOK, "failed": verdictFailed, "unknown": verdictUnknown, "overloaded": verdictOverloaded,
		"rejected": verdictRejected, "aborted": verdictAborted, "expired": verdictHistoryExpired,
	}
	datadriven.RunTest(t, "testdata/retry", func(t *testing.T, d *datadriven.TestData) string {
		candidates, tokens := 3, 9
		d.MaybeScanArgs(t, "candidates", &candidates)
		d.MaybeScanArgs(t, "tokens", &tokens)
		c := retryState{candidates: candidates, attemptsLeft: maxAttempts, takeToken: func() bool {
			tokens--
			return tokens >= 0
		}}
		var b strings.Builder
		show := func(event string, s step) {
			next := [...]string{"wait", "send", "pause", "succeed", "give up"}[s.action]
			switch s.action {
			case actionSend:
				next += fmt.Sprintf(" to %d", s.candidate)
			case actionGiveUp:
				next += " " + c.outcome().String()
			}
			fmt.Fprintf(&b, "%-11s %s\n", event, next)
		}
		show("", c.start())
		for _, event := range strings.Fields(d.Input) {
			var s step
			switch event {
			case "sent":
				s = c.onSent()
			case "unsent":
				s = c.onSendFailed(false)
			case "withdrawn":
				s = c.onWithdrawn()
			case "lost":
				s = c.onStreamLost()
			case "slow":
				s = c.onHedgeTimer(false)
			case "silent":
				s = c.onHedgeTimer(true)
			case "resumed":
				s = c.onPauseEnd()
			case "deadline":
				s = step{action: actionGiveUp}
			default:
				v, ok := verdicts[event]
				require.True(t, ok, "%s: unknown event %s", d.Pos, event)
				s = c.onResponse(v, time.Millisecond)
			}
			show(event, s)
		}
		return b.String()
	})
}

// TestHotKeyBackoff checks that the pauses honor the hint and grow, that they spend no retry
// tokens, and that the operation gives up before its deadline.
func TestHotKeyBackoff(t *testing.T) {
	c := retryState{candidates: 3, attemptsLeft: maxAttempts, takeToken: func() bool { panic("a token was spent") }}
	var pauses []time.Duration
	left := 5 * time.Second
	for s := c.start(); s.action == actionSend; s = c.onPauseEnd() {
		require.Equal(t, len(pauses)%3, s.candidate)
		c.onSent()
		if s = c.onHotKey(s.candidate+1, 200*time.Millisecond, left); s.action == actionGiveUp {
			break
		}
		pauses, left = append(pauses, s.delay), left-s.delay
	}
	require.Equal(t, "[200ms 400ms 800ms 1s 1s]", fmt.Sprint(pauses))
	require.Equal(t, Failed, c.outcome())
}
