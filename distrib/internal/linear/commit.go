package linear

import (
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/register"
)

// learnAfter is how long what was decided waits at most for a next request to tell the owners of it, or to be told together with that
// of other keys. Until then eventual reads may be stale.
const learnAfter = 20 * time.Millisecond

// learnSoon has the owners of a key told what was decided, unless they are told by then.
func (c *Coordinator) learnSoon(e *proposing) {
	s := &c.proposers
	s.mu.Lock()
	defer s.mu.Unlock()
	s.learns = append(s.learns, e)
	switch {
	case len(s.learns) > 1:
	case s.timer == nil:
		s.timer = c.Clock.AfterFunc(learnAfter, c.learnDue)
	default:
		s.timer.Reset(learnAfter)
	}
}

// learnDue tells owners what was decided: the first of it has waited for long enough.
func (c *Coordinator) learnDue() {
	s := &c.proposers
	s.mu.Lock()
	due := s.learns
	s.learns = nil
	s.mu.Unlock()
	c.Work.Add(1) // what is due is counted until it is in list
	defer c.Work.Done()
	list := lessons{of: map[uint64][]register.Decision{}, keys: len(due)}
	for _, e := range due {
		e.learn(&list)
	}
	for _, node := range list.nodes {
		for all := list.of[node]; len(all) > 0; {
			n, bytes := 0, 0
			for n < min(len(all), register.MaxDecisions) && bytes < lessonBytes {
				for i := range all[n].Record {
					bytes += len(all[n].Record[i].Value.Data)
				}
				n++
			}
			c.teach(node, all[:n])
			all = all[n:]
		}
	}
}

// lessonBytes is about how many bytes of values are told at once. More would travel in pieces, and have other changes of the store wait.
const lessonBytes = 32 << 10

// lessons are what nodes are to be told.
type lessons struct {
	nodes []uint64 // in the order in which they came
	of    map[uint64][]register.Decision
	keys  int // of how many at most
}

// learn adds what the owners of the key were not told yet.
func (e *proposing) learn(list *lessons) {
	var w work
	e.mu.Lock()
	e.learns = false
	if d := e.decided; !d.Zero() {
		e.decided = register.Ballot{}
		for i, s := range e.group.Replicas {
			if list.of[s.Node] == nil {
				list.nodes = append(list.nodes, s.Node)
				list.of[s.Node] = make([]register.Decision, 0, list.keys*len(e.group.Replicas)/max(len(e.group.Replicas), len(list.nodes))) // of many nodes each holds few
			}
			decision := register.Decision{Key: e.key, Ballot: d}
			if e.lacking&(1<<i) != 0 && e.lesson.Ballot == d {
				decision.Record = e.lesson.Value.Record
			}
			list.of[s.Node] = append(list.of[s.Node], decision)
		}
		e.lacking, e.lesson = 0, nil
	}
	e.release(&w)
}

// teach tells a node what is decided. Keys of which it is behind are unfinished.
func (c *Coordinator) teach(node uint64, list []register.Decision) {
	c.Work.Add(1)
	began := c.Clock.Now()
	decisions := register.AppendDecisions(nil, list)
	c.opts.Registers.StartLearn(began.Add(c.ReplicaTimeout), node, decisions, func(body []byte, err error) {
		defer c.Work.Done()
		c.noteAnswer(node, began, err)
		var behind []int
		if err == nil {
			behind, err = register.DecodeLagging(body, len(list))
		}
		for _, i := range behind {
			c.MarkDirtyAsync(list[i].Key)
		}
		if err != nil {
			for _, d := range list {
				c.MarkDirtyAsync(d.Key)
			}
		}
	})
}
