package vclock

import "slices"

// Visible returns the siblings that a client sees. It keeps the copy of each operation that has the
// lowest dot, and omits the operations that another operation has overwritten under a different
// dot. If there is nothing to hide, it returns set itself and does not allocate.
//
// Two retried operations can each have seen an attempt of the other. The members of such a cycle
// are siblings, and only an operation outside the cycle can hide them. The result is therefore
// empty only if set is.
//
// The result is for presentation and for conditions. Replication and Context need the whole set.
func Visible[T any](set Set[T]) Set[T] {
	if len(set) < 2 || !mayHaveDuplicates(set) {
		return set
	}
	// Each operation is represented by the index of its first version.
	first := make(map[Op]int, len(set))
	for i := range slices.Backward(set) {
		first[set[i].Op] = i
	}
	delete(first, Op{})
	saw, seenBy := make([][]int, len(set)), make([][]int, len(set))
	for i := range set {
		writer, ok := first[set[i].Op]
		if !ok {
			writer = i
		}
		for op := range set[i].Past.Ops() {
			if j, ok := first[op]; ok && j != writer {
				saw[writer], seenBy[j] = append(saw[writer], j), append(seenBy[j], writer)
			}
		}
	}
	visible := make(Set[T], 0, len(set))
	for i := range set {
		if j, ok := first[set[i].Op]; ok && j != i {
			continue
		}
		if len(seenBy[i]) == 0 || isSubset(reachable(seenBy, i), reachable(saw, i)) {
			visible = append(visible, set[i])
		}
	}
	return visible
}

// mayHaveDuplicates reports whether an operation in set has a second version, or appears in a past.
// It may err toward true.
func mayHaveDuplicates[T any](set Set[T]) bool {
	if len(set) > maxOps {
		return true
	}
	var index opIndex
	for i := range set {
		if op := &set[i].Op; *op != (Op{}) {
			slot := index.slot(op, func(j int) *Op { return &set[j].Op })
			if *slot != 0 {
				return true
			}
			*slot = uint8(i + 1)
		}
	}
	for i := range set {
		for j := range set[i].Past.ops {
			if *index.slot(&set[i].Past.ops[j].Op, func(j int) *Op { return &set[j].Op }) != 0 {
				return true
			}
		}
	}
	return false
}

// reachable returns, for each vertex of a directed graph, whether a path leads to it from start.
func reachable(edges [][]int, start int) []bool {
	reached := make([]bool, len(edges))
	reached[start] = true
	for queue := []int{start}; len(queue) > 0; queue = queue[1:] {
		for _, next := range edges[queue[0]] {
			if !reached[next] {
				reached[next], queue = true, append(queue, next)
			}
		}
	}
	return reached
}

func isSubset(a, b []bool) bool {
	for i := range a {
		if a[i] && !b[i] {
			return false
		}
	}
	return true
}
