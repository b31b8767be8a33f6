package ctl

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/engine"
)

func TestWriteOutcome(t *testing.T) {
	failed, closeErr := errors.New("write failed"), errors.New("close failed")
	a := &app{db: "dir"}
	code := func(err error) int {
		if err == nil {
			return exitOK
		}
		c, _ := a.classify(err)
		return c
	}
	require.Equal(t, exitOK, code(joinCloseError(nil, nil)))
	require.Equal(t, exitUnavailable, code(joinCloseError(failed, nil)), "after a successful Close, the write has definitely failed")
	require.Equal(t, exitUnavailable, code(joinCloseError(nil, closeErr)))
	require.Equal(t, exitUnknown, code(joinCloseError(failed, closeErr)))
	require.ErrorContains(t, joinCloseError(failed, closeErr), "outcome UNKNOWN")
	require.ErrorIs(t, joinCloseError(failed, closeErr), failed)
	require.Equal(t, exitUsage, code(joinCloseError(engine.ErrInvalidArgument, closeErr)), "an invalid write never reaches the WAL")
	require.Equal(t, failed, joinCloseError(failed, engine.ErrClosed))
}
