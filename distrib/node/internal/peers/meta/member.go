package meta

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"go.etcd.io/etcd/server/v3/storage/wal"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/internal/base/vfs"
)

// A node joins and leaves the embedded etcd cluster in steps. Each step is durable before the next
// starts, so Reconcile can resume after a crash from the files that it finds. To join, the node:
//
//  1. writes the new member's name and URLs to pendingMemberFile;
//  2. adds the member to the etcd cluster as a learner;
//  3. records the initial cluster in the file and renames it to memberFile;
//  4. starts etcd, which creates etcdDataDir, and sets Served in memberFile.
//
// To leave, the node removes the member from the etcd cluster, then deletes memberFile, and then
// deletes etcdDataDir.
//
// The values of these constants are the stored file names.
const (
	pendingMemberFile = "pending-member.json"
	memberFile        = "member.json"
	etcdDataDir       = "etcd"
)

// memberConfig is the configuration that a member must restart with. It is stored as JSON, so the
// field names must not change.
type memberConfig struct {
	Name, ClusterID    string
	ClientURL, PeerURL string // as of the last start
	Join               string // initial cluster as NAME=PEERURL,...; empty for the first member
	Served             bool   // the member has started before, so its data must exist
}

// errDataMissing means that a member has started before, but its etcd data directory is gone.
var errDataMissing = errors.New(
	"the member has run before, but its data directory is missing: restore it from a backup; if other members are alive, the node rejoins them automatically")

var errCorruptMemberFile = errors.New("corrupt etcd member file")

// CheckOwner fails if the member in dir belongs to another node. dir need not exist.
func CheckOwner(dir, name string) error {
	for _, file := range []string{memberFile, pendingMemberFile} {
		if t, err := readMemberConfig(filepath.Join(dir, file)); err == nil && t.Name != name {
			return core.InvalidConfig(fmt.Errorf("%s belongs to node %s, not %s: start the node with the name %s, or use an empty directory",
				dir, t.Name, name, t.Name))
		}
	}
	return nil
}

// HasMember reports whether dir contains an etcd member.
func HasMember(dir string) bool {
	_, err := os.Stat(filepath.Join(dir, memberFile))
	return err == nil
}

// OwnMember returns the member in o.Dir with the URLs that it has under the settings in o, even if
// it has not started yet. It returns the zero value if there is no member.
func OwnMember(o Options) core.EtcdMember {
	t, err := readMemberConfig(filepath.Join(o.Dir, memberFile))
	if err != nil {
		return core.EtcdMember{}
	}
	t = t.relocated(o.embedded())
	return core.EtcdMember{ClusterID: t.ClusterID, PeerURL: t.PeerURL, ClientURL: t.ClientURL}
}

// hasData reports whether dir contains an etcd WAL.
func hasData(dir string) bool { return wal.Exist(filepath.Join(dir, etcdDataDir, "member", "wal")) }

// dataLost reports whether the member has started before but has no data in dir.
func (t memberConfig) dataLost(dir string) bool { return t.Served && !hasData(dir) }

// loadOrCreateMember reads the member file in options.Dir, or creates it. It updates the member's
// URLs from options.
func loadOrCreateMember(options EmbeddedOptions) (t memberConfig, err error) {
	path := filepath.Join(options.Dir, memberFile)
	t, err = readMemberConfig(path)
	switch missing := errors.Is(err, fs.ErrNotExist); {
	case missing && hasData(options.Dir):
		return t, fmt.Errorf("%s contains etcd data, but the member file next to it is missing", filepath.Join(options.Dir, etcdDataDir))
	case missing:
		t = newMemberConfig(options)
	case err != nil:
		return t, err
	case t.Name != options.Name:
		return t, fmt.Errorf("the directory belongs to member %s", t.Name)
	case t.dataLost(options.Dir):
		return t, errDataMissing
	case t.Served:
		if err := checkData(options.Dir); err != nil {
			return t, err
		}
	}
	return saveWithFreePorts(path, t, options)
}

// newMemberConfig returns the configuration of a new member, which has no address yet.
func newMemberConfig(options EmbeddedOptions) memberConfig {
	u := newMemberURL(options.Name)
	return memberConfig{Name: options.Name, ClusterID: options.ClusterID, ClientURL: u, PeerURL: u}
}

// saveWithFreePorts gives t the URLs at which it can start, and writes it to path if they changed.
func saveWithFreePorts(path string, t memberConfig, options EmbeddedOptions) (memberConfig, error) {
	moved, err := t.withFreePorts(options)
	if err != nil || moved == t {
		return moved, err
	}
	return moved, writeMemberConfig(path, moved)
}

func readMemberConfig(path string) (t memberConfig, err error) {
	b, err := os.ReadFile(path)
	if err == nil {
		if err = cmp.Or(json.Unmarshal(b, &t), verifyChecksum(b)); err != nil {
			err = fmt.Errorf("%w: %w", errCorruptMemberFile, err)
		}
	}
	if err != nil {
		return t, fmt.Errorf("read %s: %w", path, err)
	}
	return t, nil
}

func writeMemberConfig(path string, t memberConfig) error {
	b, err := json.Marshal(t)
	if err != nil {
		return err
	}
	if err := vfs.MakePrivateDir(filepath.Dir(path)); err != nil {
		return err
	}
	return vfs.WriteFileAtomic(path, withChecksum(b))
}

// localState reads the state of the node's own member from its directory.
func (s *Store) localState() (localMember, error) {
	for _, file := range []string{memberFile, pendingMemberFile} {
		t, err := readMemberConfig(filepath.Join(s.options.Dir, file))
		if err == nil {
			return localMember{
				peerURL: t.relocated(s.options.embedded()).PeerURL, added: file == memberFile, dataLost: s.damaged || t.dataLost(s.options.Dir),
				running: s.member != nil && !s.member.stopped(),
			}, nil
		}
		switch {
		// The member's identity is unknown, so it must rejoin as a new member.
		case errors.Is(err, errCorruptMemberFile):
			return localMember{added: true, dataLost: true}, nil
		case !errors.Is(err, fs.ErrNotExist):
			return localMember{}, err
		}
	}
	return localMember{}, nil
}

// runSteps runs steps in order and stops at the first error.
func (s *Store) runSteps(steps ...func() error) error {
	for _, step := range steps {
		if err := step(); err != nil {
			return err
		}
		if s.afterStep != nil {
			if err := s.afterStep(); err != nil {
				return err
			}
		}
	}
	return nil
}

// startLearner adds the node to the etcd cluster as a learner, unless it already has a member, and
// starts the member. It persists the member's URLs before adding it, so that a crash cannot leave
// etcd with a member that will never start.
func (s *Store) startLearner(ctx context.Context) error {
	o, path := s.options.embedded(), filepath.Join(s.options.Dir, pendingMemberFile)
	var t memberConfig
	steps := []func() error{
		func() (err error) {
			t, err = loadOrCreatePending(path, o)
			return err
		},
		func() (err error) {
			t.Join, err = s.addLearner(ctx, t)
			return err
		},
		func() error { return s.removeData() }, // left over from a removed member
		func() error { return writeMemberConfig(path, t) },
		func() error {
			return errors.Join(os.Rename(path, filepath.Join(o.Dir, memberFile)), vfs.SyncDir(o.Dir))
		},
	}
	if HasMember(o.Dir) {
		steps = []func() error{func() error { return s.refreshJoin(ctx) }}
	}
	return s.runSteps(append(steps, func() error { return s.startMember(ctx, o) })...)
}

// refreshJoin updates the initial cluster of a member that has not started yet. etcd rejects it if
// another member has been added or has moved in the meantime.
func (s *Store) refreshJoin(ctx context.Context) error {
	path := filepath.Join(s.options.Dir, memberFile)
	t, err := readMemberConfig(path)
	if err != nil || t.Served {
		return err
	}
	if t.Join, err = s.addLearner(ctx, t); err != nil {
		return err
	}
	return writeMemberConfig(path, t)
}

// startMember starts the node's member. It first closes the previous one, if any.
func (s *Store) startMember(ctx context.Context, o EmbeddedOptions) error {
	if err := s.closeMember(); err != nil {
		return err
	}
	member, err := StartEmbedded(ctx, o)
	s.noteStart(err)
	if err == nil {
		s.member = member
		s.ownClientPort.Store(&member.client)
	}
	return err
}

// loadOrCreatePending reads the member configuration at path, or creates it if it is missing.
func loadOrCreatePending(path string, o EmbeddedOptions) (memberConfig, error) {
	t, err := readMemberConfig(path)
	if errors.Is(err, fs.ErrNotExist) {
		t, err = newMemberConfig(o), nil
	}
	if err != nil {
		return t, err
	}
	return saveWithFreePorts(path, t, o)
}

// addLearner adds t to the etcd cluster as a learner, unless it is already a member. It returns the
// initial cluster for t, which lists all members including t.
func (s *Store) addLearner(ctx context.Context, t memberConfig) (join string, err error) {
	peers, err := s.listPeers(ctx)
	if err != nil {
		return "", err
	}
	if !slices.ContainsFunc(peers, func(h peer) bool { return sameMember(h.peerURL, t.PeerURL) }) {
		r, err := s.client.MemberAddAsLearner(ctx, []string{t.PeerURL})
		if err != nil {
			return "", err
		}
		peers = nil
		for _, m := range r.Members {
			peers = append(peers, peerOf(m))
		}
	}
	var cluster []string
	for _, h := range peers {
		cluster = append(cluster, h.name+"="+h.peerURL)
	}
	return strings.Join(cluster, ","), nil
}

// removeSelf removes the node's own member from the etcd cluster and deletes its files.
func (s *Store) removeSelf(ctx context.Context, id uint64) error {
	if t, err := readMemberConfig(filepath.Join(s.options.Dir, memberFile)); err == nil {
		s.dropEndpoint(t.ClientURL)
	}
	return s.runSteps(func() error {
		_, err := s.client.MemberRemove(ctx, id)
		return err
	}, s.cleanUp)
}

// MoveAside stops the node's member and renames its directory to the given path. A node calls it if
// the directory is a stale copy, whose member has forgotten Raft votes and log entries. Reconcile
// then adds a new member.
//
// MoveAside does nothing if no other member is known, because the directory is then the only copy
// of the metadata.
func (s *Store) MoveAside(to string) error {
	t, err := readMemberConfig(filepath.Join(s.options.Dir, memberFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	if !s.dropEndpoint(t.ClientURL) {
		return nil
	}
	s.damaged = false
	if err := errors.Join(s.closeMember(), os.Rename(s.options.Dir, to)); err != nil {
		return err
	}
	s.held.Store(false)
	return vfs.SyncDir(filepath.Dir(to))
}

// cleanUp stops a member that has been removed from the etcd cluster and deletes its files.
func (s *Store) cleanUp() error {
	return s.runSteps(
		s.closeMember,
		func() error {
			return errors.Join(os.Remove(filepath.Join(s.options.Dir, memberFile)), vfs.SyncDir(s.options.Dir))
		},
		s.removeData,
	)
}

// removeData deletes etcd's data directory, or renames it if the member was damaged.
func (s *Store) removeData() error {
	if s.damaged {
		err := quarantineData(s.options.Dir)
		s.damaged = err != nil
		return err
	}
	return errors.Join(os.RemoveAll(filepath.Join(s.options.Dir, etcdDataDir)), vfs.SyncDir(s.options.Dir))
}
