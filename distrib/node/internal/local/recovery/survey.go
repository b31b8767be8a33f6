package recovery

import "github.com/cambiumdb/cambium/distrib/node/internal/local/damage"

// Owner is a node's answer to a survey.
type Owner struct {
	Records, Registers Holding
	// Corrupt has the tokens that the node refuses because of corruption. That is all of them until
	// a quarantine has bounded the damage.
	Corrupt            damage.Tokens
	Epoch, OldestEpoch uint64
	Recovering         bool  // the node is running a forced recovery
	Err                error // why the node did not answer
}

// LostOwner returns the state of a node that is gone for good.
func LostOwner() Owner { return Owner{Records: Lost, Registers: Lost} }

// Survey holds the states of some nodes, by ID.
type Survey map[uint64]Owner

// Holdings returns the holdings of the given nodes. One that was not surveyed is Unknown.
func (y Survey) Holdings(nodes []uint64) (records, registers []Holding) {
	for _, id := range nodes {
		o, ok := y[id]
		if !ok {
			o.Records, o.Registers = Unknown, Unknown
		}
		records, registers = append(records, o.Records), append(registers, o.Registers)
	}
	return records, registers
}

// Damage returns the worse of the damage to the records and to the registers of a range. assume is
// as for Assess.
func (y Survey) Damage(owners []uint64, assume Holding) Damage {
	records, registers := y.Holdings(owners)
	if Assess(records, assume) == AllLost {
		return AllLost
	}
	return min(Assess(registers, assume), MajorityLost)
}
