package service

import (
	"time"

	"github.com/cambiumdb/cambium/distrib"
)

// siblingWarningInterval is the shortest time between two warnings about siblings, over all keys. A
// client that keeps writing with an old context would otherwise cause one per put.
const siblingWarningInterval = time.Minute

// warnAboutSiblings logs a warning if a write has left its key with so many siblings that it is
// approaching the limit.
func (s *Server) warnAboutSiblings(a opInfo, siblings int) {
	if siblings >= distrib.SiblingWarningThreshold && s.warnings.AllowN(a.began, 1) {
		s.opts.Logger.Warn("key has many siblings; a client is probably writing with a stale context, or many clients write it at once",
			"key", quoteKey(a.userKey()), "siblings", siblings, "limit", distrib.MaxSiblings, "try", siblingsSuggestion(a))
	}
}
