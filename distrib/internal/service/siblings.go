package service

import (
	"time"

	"github.com/cambiumdb/cambium/distrib"
)

// siblingWarningInterval is how often a node warns of siblings at most, of all keys together: who writes without contexts does so with every put.
const siblingWarningInterval = time.Minute

// warnAboutSiblings logs a write that has left so many siblings, where they are on their way to the limit.
func (s *Server) warnAboutSiblings(a opInfo, siblings int) {
	if siblings >= distrib.SiblingWarningThreshold && s.warnings.AllowN(a.began, 1) {
		s.opts.Logger.Warn("a key has many siblings: somebody writes without the context of a read",
			"key", quoteKey(a.userKey()), "siblings", siblings, "limit", distrib.MaxSiblings, "try", siblingsSuggestion(a))
	}
}
