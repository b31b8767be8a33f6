package recovery

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

func TestReplicaState(t *testing.T) {
	type answers struct {
		complete, reads, acceptor, accepts, votes, suppliesRecords, suppliesRegisters bool
		records, registers                                                            Holding
	}
	for name, c := range map[string]struct {
		state ReplicaState
		want  answers
	}{
		"complete": {ReplicaState{},
			answers{complete: true, reads: true, acceptor: true, accepts: true, votes: true, suppliesRecords: true, suppliesRegisters: true}},
		"complete after a loss": {ReplicaState{Loss: &Loss{}},
			answers{complete: true, reads: true, acceptor: true, accepts: true, votes: true, suppliesRecords: true, suppliesRegisters: true}},
		"crashed": {ReplicaState{Rebuild: RebuildFromLive},
			answers{acceptor: true, accepts: true, votes: true, suppliesRecords: true, suppliesRegisters: true}},
		"new": {ReplicaState{Rebuild: RebuildFromAll, RejoinEpoch: lostEpoch},
			answers{records: Partial, registers: Partial}},
		"lost": {ReplicaState{Rebuild: RebuildFromAll, RejoinEpoch: lostEpoch, Loss: &Loss{}},
			answers{records: Lost, registers: Lost}},
		"rejoined after an accepted loss": {ReplicaState{Rebuild: RebuildFromAll, RejoinEpoch: 7, Loss: &Loss{Accepted: true}},
			answers{accepts: true, records: Accepted, registers: Accepted}},
		"has only the registers": {ReplicaState{Rebuild: RebuildFromAll, Loss: &Loss{}},
			answers{acceptor: true, accepts: true, records: Lost}},
		"has only the records": {ReplicaState{RejoinEpoch: lostEpoch, Loss: &Loss{}},
			answers{reads: true, suppliesRecords: true, registers: Lost}},
		"has the records and has rejoined": {ReplicaState{RejoinEpoch: 7, Loss: &Loss{}},
			answers{reads: true, accepts: true, votes: true, suppliesRecords: true, registers: Lost}},
	} {
		s := c.state
		got := answers{
			complete: s.Complete(), reads: s.HasRecords(), acceptor: s.HasRegisters(), accepts: s.CanAccept(), votes: s.CanVote(),
			suppliesRecords: s.CanSupplyCopy(core.ListRecords), suppliesRegisters: s.CanSupplyCopy(core.ListRegisters),
		}
		got.records, got.registers = s.Holdings()
		require.Equal(t, c.want, got, name)
	}
}
