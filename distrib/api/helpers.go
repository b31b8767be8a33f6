package api

import (
	"strings"

	"google.golang.org/grpc/status"
)

// FailureOf returns the Failure in the details of a call's error. It returns nil if there is none,
// which leaves the outcome of a write unknown.
func FailureOf(err error) *Failure {
	for _, detail := range status.Convert(err).Details() {
		if f, ok := detail.(*Failure); ok {
			return f
		}
	}
	return nil
}

// ParseConsistency returns the level named one, quorum, all or linearizable, in any case.
func ParseConsistency(name string) (c Consistency, ok bool) {
	c = Consistency(Consistency_value[strings.ToUpper(name)])
	return c, c != Consistency_CONSISTENCY_UNSPECIFIED
}
