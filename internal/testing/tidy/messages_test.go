package tidy

import (
	"regexp"
	"strings"
	"testing"
)

// Operators know nodes by their names. Package ring is exempt, because it reports a missing name.
func TestMessagesNameNodes(t *testing.T) {
	byID := regexp.MustCompile(`\b(node|member|replica|owner|peer|target)( ID)? %d.*`)
	for _, f := range repository(t) {
		if f.test || !strings.HasPrefix(f.pkg, "distrib/") || strings.Contains(f.pkg, "/testing/") || f.pkg == "distrib/internal/model/ring" {
			continue
		}
		for _, message := range byID.FindAllString(f.text, -1) {
			t.Errorf("%s: give the node's name instead of its ID: %s", f.name, message)
		}
	}
}

// A node logs the engine's errors, and its operator must not repair its store by hand.
func TestEngineRecommendsNoRepair(t *testing.T) {
	remedy := regexp.MustCompile(`".*(run|with) kvctl db repair.*`)
	for _, f := range repository(t) {
		if message := remedy.FindString(f.text); message != "" && !f.test && (f.pkg == "engine" || within(f.pkg, "internal/lsm")) {
			t.Errorf("%s: let kvctl add the remedy: %s", f.name, message)
		}
	}
}
