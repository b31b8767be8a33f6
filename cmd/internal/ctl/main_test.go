package ctl

import (
	"testing"

	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

func TestMain(m *testing.M) {
	testenv.ClearSettings()
	m.Run()
}
