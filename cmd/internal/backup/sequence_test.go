package backup

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/client"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

// sequence applies random steps to a cluster and two stores, and keeps a model of both.
type sequence struct {
	*testCluster
	rng     *rand.Rand
	kv      *client.Client
	stores  [2]memStore
	values  map[string]string            // the keys that never expire
	backups map[string]map[string]string // the values at each remaining backup, by its ID
	target  *testCluster                 // receives the restores
	secrets []string                     // the encryption keys, newest first
}

const sequenceNamespace, sequenceKeys = "o", 90

// TestRandomSequence mixes writes, deletes, expiry, faults, a join, backups and prunes. After each
// event in the cluster, every remaining backup must verify and restore. With an odd seed, the
// backups are encrypted, and the key rotates.
func TestRandomSequence(t *testing.T) {
	testenv.Acceptance(t)
	for seed := range uint64(4) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			s := &sequence{
				testCluster: newTestCluster(t, 3), target: newTestCluster(t, 1), rng: rand.New(rand.NewPCG(seed, 1)),
				stores: [2]memStore{{}, {}}, values: map[string]string{}, backups: map[string]map[string]string{},
			}
			if seed%2 == 1 {
				s.secrets = []string{newSecret(t)}
			}
			_, err := api.NewClusterClient(s.conn("n1")).CreateNamespace(t.Context(), &api.Namespace{Name: sequenceNamespace, Ordered: true})
			require.NoError(t, err)
			s.kv = s.client(sequenceNamespace)
			for range 2 * sequenceKeys {
				s.put()
			}
			events := []func(){s.restart, s.loseDisk, s.join}
			for _, i := range s.rng.Perm(len(events)) {
				events[i]()
				s.awaitMembers()
				s.runSteps()
				s.restoreAll()
			}
		})
	}
}

func (s *sequence) runSteps() {
	steps := slices.Concat(slices.Repeat([]func(){s.put, s.put, s.put, s.delete, s.create}, 4), []func(){s.expire, s.interrupt, s.prune})
	if len(s.secrets) > 0 {
		steps = append(steps, s.rotate)
	}
	for range 60 {
		steps[s.rng.IntN(len(steps))]()
	}
}

// pickKey returns a key in one of two partitions, so that their shards gain many layers.
func (s *sequence) pickKey() (string, client.Level) {
	i := s.rng.IntN(sequenceKeys)
	var level client.Level
	if i%3 == 0 {
		level.Consistency = client.Linearizable
	}
	return fmt.Sprintf("%d/%d", i%2, i), level
}

func (s *sequence) pickStore() Store { return s.stores[s.rng.IntN(len(s.stores))].locked() }

func (s *sequence) options() Options { return withKeys(s.t, s.secrets...) }

func (s *sequence) rotate() { s.secrets = slices.Insert(s.secrets, 0, newSecret(s.t)) }

func (s *sequence) put() {
	key, level := s.pickKey()
	s.values[key] = fmt.Sprint(s.rng.Uint64())
	_, err := s.kv.Put(s.t.Context(), []byte(key), []byte(s.values[key]), client.PutOptions{Level: level})
	require.NoError(s.t, err)
}

func (s *sequence) delete() {
	key, level := s.pickKey()
	delete(s.values, key)
	_, err := s.kv.Delete(s.t.Context(), []byte(key), client.DeleteOptions{Level: level})
	require.NoError(s.t, err)
}

// expire backs up a value, and waits until it has expired.
func (s *sequence) expire() {
	key, level := s.pickKey()
	delete(s.values, key)
	_, err := s.kv.Put(s.t.Context(), []byte(key), nil, client.PutOptions{Level: level, TTL: 300 * time.Millisecond})
	require.NoError(s.t, err)
	s.create()
	store := s.pickStore()
	s.waitFor(func() bool { return s.createIn(store).Keys == int64(len(s.values)) })
}

func (s *sequence) create() { s.createIn(s.pickStore()) }

func (s *sequence) createIn(store Store) Info {
	info, err := Create(s.t.Context(), s.client(""), store, s.options())
	require.NoError(s.t, err)
	s.backups[info.ID] = maps.Clone(s.values)
	return info
}

// interrupt makes a backup whose store fails at its second chunk.
func (s *sequence) interrupt() {
	info, err := Create(s.t.Context(), s.kv, failAfter(s.pickStore(), 1), s.options())
	if err != nil {
		require.ErrorIs(s.t, err, errStoreFailed)
		return
	}
	s.backups[info.ID] = maps.Clone(s.values)
}

func (s *sequence) prune() {
	store := s.pickStore()
	s.createIn(store)
	result, err := Prune(s.t.Context(), store, 1+s.rng.IntN(3), s.options())
	require.NoError(s.t, err)
	for _, id := range result.Deleted {
		delete(s.backups, id)
	}
}

// stopAndRun stops a node, and returns its name after it has missed some steps.
func (s *sequence) stopAndRun() string {
	for name := range s.nodes { // without a quorum of etcd, each backup would wait for a timeout
		s.waitFor(func() bool {
			problems := s.problems(name)
			return !slices.Contains(problems, "metadata_degraded") && !slices.Contains(problems, "metadata_unavailable")
		})
	}
	name := fmt.Sprint("n", 1+s.rng.IntN(3))
	s.stop(name)
	s.runSteps()
	return name
}

func (s *sequence) restart() { s.start(s.stopAndRun()) }

func (s *sequence) loseDisk() {
	name := s.stopAndRun()
	require.NoError(s.t, os.RemoveAll(filepath.Join(s.dir, name)))
	s.start(name)
	s.create()
}

func (s *sequence) join() {
	s.start("n4")
	s.change(&api.Change{Kind: "join", Node: "n4"})
	s.runSteps()
}

// restoreAll compares the restore of each remaining backup with the model.
func (s *sequence) restoreAll() {
	restored := 0
	for _, store := range s.stores {
		list, err := Verify(s.t.Context(), store.locked(), "", s.options())
		require.NoError(s.t, err)
		for _, b := range list {
			o := s.options()
			o.Selection = Selection{Namespace: sequenceNamespace, Into: "copy"}
			_, err := Restore(s.t.Context(), s.target.client(""), store, b.ID, o)
			require.NoError(s.t, err)
			got := map[string]string{}
			for key, siblings := range s.target.dump("copy") {
				for _, v := range siblings {
					got[key] += string(v.Value.Data)
				}
			}
			require.Equal(s.t, s.backups[b.ID], got, "backup %s", b.ID)
			s.target.dropNamespace("copy")
			restored++
		}
	}
	require.Len(s.t, s.backups, restored)
	s.t.Logf("restored %d backups", restored)
}
