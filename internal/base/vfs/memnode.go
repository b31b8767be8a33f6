package vfs

import "slices"

// memNode is a file or a directory, like an inode.
type memNode struct {
	entries map[string]*memNode // the directory's entries; nil for a file
	durable map[string]*memNode // the entries as of the last SyncDir
	data    memData             // the file's contents
	links   int                 // number of hard links
	opens   int                 // number of open handles
}

func newDir() *memNode {
	return &memNode{entries: map[string]*memNode{}, durable: map[string]*memNode{}}
}

// contains reports whether dir is n or lies below it.
func (n *memNode) contains(dir *memNode) bool {
	for _, child := range n.entries {
		if child.contains(dir) {
			return true
		}
	}
	return n == dir
}

// dirOp is an unsynced directory operation, such as a rename. A crash keeps either all of its
// updates or none.
type dirOp struct{ updates []entryUpdate }

// entryUpdate points the entry called name in dir to node. A nil node removes the entry.
type entryUpdate struct {
	dir  *memNode
	name string
	node *memNode
}

// entryKey identifies a directory entry.
type entryKey struct {
	dir  *memNode
	name string
}

func (s entryUpdate) key() entryKey { return entryKey{s.dir, s.name} }

// apply performs a directory operation and records it as unsynced.
func (m *Mem) apply(sets ...entryUpdate) {
	for _, s := range sets {
		if old := s.dir.entries[s.name]; old != nil {
			old.links--
			m.freeIfUnused(old)
		}
		if s.node == nil {
			delete(s.dir.entries, s.name)
			continue
		}
		s.dir.entries[s.name] = s.node
		s.node.links++
	}
	if !m.volatile {
		m.dirOps = append(m.dirOps, &dirOp{sets})
	}
}

// freeIfUnused releases the capacity used by a file that has no links and no open handles. The
// contents are kept, because a crash may undo the removal.
func (m *Mem) freeIfUnused(n *memNode) {
	if n.entries == nil && n.links == 0 && n.opens == 0 {
		m.used -= n.data.allocated()
	}
}

// commitOpsFor returns a function to call on each unsynced operation, oldest first. If a sync of
// dir covers the operation, the function commits it and returns true. A sync covers the operations
// in dir and the earlier operations on the same entries, on which they depend.
func (m *Mem) commitOpsFor(dir *memNode) func(*dirOp) bool {
	names := map[entryKey]bool{}
	needed := map[*dirOp]bool{}
	for _, c := range slices.Backward(m.dirOps) {
		if slices.ContainsFunc(c.updates, func(s entryUpdate) bool { return s.dir == dir || names[s.key()] }) {
			needed[c] = true
			for _, s := range c.updates {
				names[s.key()] = true
			}
		}
	}
	return func(c *dirOp) bool {
		if needed[c] {
			c.commit()
		}
		return needed[c]
	}
}

// commit makes the operation durable.
func (c *dirOp) commit() {
	for _, s := range c.updates {
		if s.node == nil {
			delete(s.dir.durable, s.name)
		} else {
			s.dir.durable[s.name] = s.node
		}
	}
}
