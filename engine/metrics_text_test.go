package engine_test

import (
	"reflect"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/engine"
)

// TestMetricsStringShowsEveryNumber sets the numeric fields one by one, and checks that each of
// them changes the text. It fails if a metric is added without a place in the text.
func TestMetricsStringShowsEveryNumber(t *testing.T) {
	m := engine.Metrics{Levels: make([]engine.LevelMetrics, 1)}
	var visit func(name string, v reflect.Value)
	visit = func(name string, v reflect.Value) {
		before := m.String()
		switch {
		case !v.CanSet():
			return
		case v.Kind() == reflect.Struct:
			for i := range v.NumField() {
				visit(name+"."+v.Type().Field(i).Name, v.Field(i))
			}
			return
		case v.CanInt() || v.CanUint() || v.CanFloat():
			v.Set(reflect.ValueOf(1 << 30).Convert(v.Type()))
			require.NotEqual(t, before, m.String(), name)
		}
	}
	visit("Metrics", reflect.ValueOf(&m).Elem())
	visit("LevelMetrics", reflect.ValueOf(&m.Levels[0]).Elem())
	require.NotContains(t, m.String(), "%!")

	m.DroppedTails = []engine.DroppedTail{{File: "000007.log"}}
	m.Corruptions = []engine.CorruptionInfo{{File: "000009.sst"}}
	require.Contains(t, m.String(), "000007.log")
	require.Contains(t, m.String(), "000009.sst")
}
