package service

import (
	"time"

	"github.com/cambiumdb/cambium/distrib"
)

// warnEvery is how often a node warns of siblings at most, of all keys together: who writes without contexts does so with every put.
const warnEvery = time.Minute

// warnOfSiblings logs a write that has left so many siblings, where they are on their way to the limit.
func (s *Server) warnOfSiblings(a attempt, siblings int) {
	if siblings >= distrib.SiblingWarningThreshold && s.warnings.AllowN(a.began, 1) {
		s.opts.Logger.Warn("a key has many siblings: somebody writes without the context of a read",
			"key", keyWord(a.given()), "siblings", siblings, "limit", distrib.MaxSiblings, "try", trySiblings(a))
	}
}
