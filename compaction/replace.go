package compaction

import (
	"slices"

	"github.com/cambiumdb/cambium/internal/lsm/manifest"
)

// PlanReplacement returns a plan that reserves table num for CompleteReplacement, or nil if v lacks
// that table.
func PlanReplacement(v *manifest.Version, num uint64) *Plan {
	for level, tables := range v.Levels {
		if i := slices.IndexFunc(tables, func(t *manifest.Table) bool { return t.Num == num }); i >= 0 {
			return &Plan{Inputs: []Input{{level, tables[i : i+1]}}, Output: level, Reason: reasonDamage, DropIfDeleted: true}
		}
	}
	return nil
}

// CompleteReplacement makes edit remove the damaged table of plan, without reading it. edit may add
// one table with some of the damaged table's entries, which goes to the same level. The blob values
// of all other entries become garbage.
func CompleteReplacement(env *Env, plan *Plan, edit *manifest.Edit) error {
	t := plan.Inputs[0].Tables[0]
	refs, err := blobRefsOfDamaged(env, t)
	if err != nil {
		return err
	}
	edit.Deleted = []manifest.DeletedTable{{Level: plan.Output, Num: t.Num}}
	edit.BlobGarbage = nil
	kept := map[uint64]manifest.BlobRef{}
	if len(edit.Added) > 0 {
		edit.Added[0].Level = plan.Output
		for _, r := range edit.Added[0].Table.Stats.BlobRefs {
			kept[r.Num] = r
		}
	}
	for _, r := range refs {
		if k := kept[r.Num]; r.Count > k.Count && env.blobFile(r.Num) != nil {
			edit.BlobGarbage = append(edit.BlobGarbage, manifest.BlobGarbage{Num: r.Num, Count: r.Count - k.Count, Bytes: r.Bytes - k.Bytes})
		}
	}
	return nil
}
