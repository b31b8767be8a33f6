package ring

import "slices"

// Move is a token range whose replicas change.
type Move struct {
	Range Range
	From  []uint64 // IDs of the replicas before the change
	Gain  []uint64 // IDs of the nodes that become replicas and must receive the range
	Lose  []uint64 // IDs of the nodes that stop being replicas
}

// Moves returns the ranges whose replicas differ between old and next, in clockwise order. Adjacent
// ranges with the same change are coalesced.
func Moves(old, next *Ring) []Move {
	bounds := slices.Concat(old.tokens, next.tokens)
	slices.SortFunc(bounds, Token.Compare)
	bounds = slices.Compact(bounds)
	var moves []Move
	after := bounds[len(bounds)-1]
	for _, t := range bounds {
		from, to := old.IDs(t), next.IDs(t)
		m := Move{Range: Range{after, t}, From: from, Gain: without(to, from), Lose: without(from, to)}
		after = t
		if len(m.Gain) == 0 && len(m.Lose) == 0 {
			continue
		}
		if n := len(moves); n > 0 && moves[n-1].joins(m) {
			moves[n-1].Range.Last = t
			continue
		}
		moves = append(moves, m)
	}
	return moves
}

// joins reports whether n directly follows m and involves the same nodes.
func (m Move) joins(n Move) bool {
	return m.Range.Last == n.Range.After && slices.Equal(m.From, n.From) && slices.Equal(m.Gain, n.Gain) && slices.Equal(m.Lose, n.Lose)
}

// IDs returns the preference list of t as node IDs.
func (r *Ring) IDs(t Token) []uint64 {
	list := r.Replicas(t)
	ids := make([]uint64, len(list))
	for i, n := range list {
		ids[i] = r.nodes[n].ID
	}
	return ids
}

// without returns the elements of a that are not in b.
func without(a, b []uint64) (rest []uint64) {
	for _, id := range a {
		if !slices.Contains(b, id) {
			rest = append(rest, id)
		}
	}
	return rest
}

// Displaced returns the IDs of the nodes that are Holders of some token in old but not in next, in
// ascending order.
func Displaced(old, next *Ring) (ids []uint64) {
	for _, t := range slices.Concat(old.tokens, next.tokens) {
		ids = append(ids, without(old.Holders(t), next.Holders(t))...)
	}
	slices.Sort(ids)
	return slices.Compact(ids)
}
