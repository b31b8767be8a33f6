package transport

import (
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// Timeouts on a slow link
//
// No fixed timeout suits both a large value on a slow link and a peer that hangs. Data that moves
// therefore postpones the expiry of calls:
//
//   - On a link for transfers, it postpones all calls. They wait behind each other, and their
//     callers limit their number.
//   - On the other link, a slow frame postpones only its own call. Clients may send more than the
//     link can carry, so the calls behind that frame must still expire.
//
// The answer to a ping is no progress, because a peer with a hung disk still sends it. A ping may
// also wait for seconds behind buffered data, so the server acknowledges that data as it arrives.

const (
	// progressBytes is the size from which a message counts as progress.
	progressBytes = chunkBytes / 2
	// slowFrameTime is the time in transit from which a frame counts as slow.
	slowFrameTime = 500 * time.Millisecond
	// slowStallTimeout replaces core.StallTimeout and idleTimeout for transfers after a slow frame.
	// TCP can starve one of the connections on a saturated link for seconds, and a retry is costly.
	slowStallTimeout = 3 * core.StallTimeout
)

// transit is the latest chunked frame in one direction of a link.
type transit struct {
	id    uint64
	began time.Time
}

// onProgress records that a message has moved in the direction of t. id identifies the frame of
// which the message is a chunk, or is 0.
func (l *link) onProgress(t *transit, id uint64, bytes int) {
	if bytes < progressBytes {
		return
	}
	now := time.Now()
	if id == 0 || id != t.id {
		*t = transit{id, now}
	}
	slow, until := now.Sub(t.began) >= slowFrameTime, now.Add(core.StallTimeout)
	if slow && l.to.transfers {
		until = now.Add(slowStallTimeout)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if slow {
		l.congestedUntil = until
	}
	if l.to.transfers {
		for _, w := range l.pending {
			w.postpone(until)
		}
	} else if w := l.pending[id]; w != nil && slow {
		w.postpone(until)
	}
}

// acknowledge tells the client that a message has arrived, at most once per slowFrameTime. id is as
// in link.onProgress.
func (l *serverLink) acknowledge(now time.Time, id uint64, bytes int) {
	if bytes >= progressBytes && now.Sub(l.acknowledged) >= slowFrameTime {
		l.acknowledged = now
		l.reply(kindPong, &frame{id: id}, emptyBody{}, uint64(bytes))
	}
}

func (w *pendingCall) postpone(until time.Time) {
	if !w.expires.IsZero() && w.expires.Before(until) {
		w.expires = until
	}
}

// Congested reports whether a large request or reply is moving slowly between this node and another
// one. It ignores transfers, which have their own connection.
func (c *Client) Congested(node uint64) bool {
	l := c.liveLink(node)
	return l != nil && l.congested()
}

func (l *link) congested() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return time.Now().Before(l.congestedUntil)
}
