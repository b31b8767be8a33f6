package meta

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"go.etcd.io/etcd/server/v3/storage/wal"
)

// A seat is taken and given up in steps, each durable before the next begins, and Seats goes on from whatever is there:
//
//	seat.new     what the member will be
//	             the others let it in
//	seat         it is in; it says beside whom it begins
//	etcd/        its data, from the first start on, and the seat says so
//
// To give it up the others take the member out first, then goes the seat, then the data.
const (
	pendingMemberFile = "seat.new"
	memberFile        = "seat"
	etcdDataDir       = "etcd"
)

// memberConfig is what a member must come back with, kept as JSON.
type memberConfig struct {
	Name, ClientURL, PeerURL string
	ListenHost               string // where it listened first; empty: at the host of its URLs
	Join                     string // the members beside which it began, NAME=PEERURL,..; empty: it founded
	Served                   bool   // it has started: from then on it has data
}

// errDataGone: the member has no data any more.
var errDataMissing = errors.New("it has served, but its data is gone: put that back, from a copy if need be; where other members are left, they let it in anew")

var errCorruptMemberFile = errors.New("it is damaged")

// HasMember tells whether dir holds a member.
func HasMember(dir string) bool {
	_, err := os.Stat(filepath.Join(dir, memberFile))
	return err == nil
}

// hasData reports whether a member in dir has ever written its log.
func hasData(dir string) bool { return wal.Exist(filepath.Join(dir, etcdDataDir, "member", "wal")) }

// dataLost reports whether the member of t, in dir, has no data any more.
func (t memberConfig) dataLost(dir string) bool { return t.Served && !hasData(dir) }

// loadOrCreateMember reads the seat of options.Dir, or writes the one that options ask for.
func loadOrCreateMember(options EmbeddedOptions) (t memberConfig, err error) {
	path := filepath.Join(options.Dir, memberFile)
	t, err = readMemberConfig(path)
	switch {
	case err == nil && t.Name != options.Name:
		return t, fmt.Errorf("it holds member %s", t.Name)
	case err == nil && t.dataLost(options.Dir):
		return t, errDataMissing
	case !errors.Is(err, fs.ErrNotExist):
		return t, err
	case hasData(options.Dir):
		return t, fmt.Errorf("%s is of a member that has no seat any more", filepath.Join(options.Dir, etcdDataDir))
	}
	if t, err = newMemberConfig(options); err != nil {
		return t, err
	}
	return t, writeMemberConfig(path, t)
}

// newMemberConfig is the seat that options ask for.
func newMemberConfig(options EmbeddedOptions) (t memberConfig, err error) {
	a := options.Address
	ports, err := a.freePorts()
	if err != nil {
		return t, err
	}
	at := func(port string) string { return options.TLS.scheme() + "://" + net.JoinHostPort(a.Host, port) }
	t = memberConfig{Name: options.Name, ClientURL: at(ports[0]), PeerURL: at(ports[1])}
	if a.ListenHost != a.Host {
		t.ListenHost = a.ListenHost
	}
	return t, nil
}

func readMemberConfig(path string) (t memberConfig, err error) {
	b, err := os.ReadFile(path)
	if err == nil {
		if err = json.Unmarshal(b, &t); err != nil {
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
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return err
	}
	return writeFileAtomic(path, b)
}

// localState is what the node has of a seat.
func (s *Store) localState() (localMember, error) {
	for _, file := range []string{memberFile, pendingMemberFile} {
		t, err := readMemberConfig(filepath.Join(s.options.Dir, file))
		if err == nil {
			return localMember{
				peerURL: t.PeerURL, added: file == memberFile, dataLost: t.dataLost(s.options.Dir),
				running: s.member != nil && !s.member.stopped(),
			}, nil
		}
		switch {
		case errors.Is(err, errCorruptMemberFile): // nobody knows which member it was: it is let in anew
			return localMember{added: true, dataLost: true}, nil
		case !errors.Is(err, fs.ErrNotExist):
			return localMember{}, err
		}
	}
	return localMember{}, nil
}

// runSteps does one step after the other until one fails.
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

// startLearner starts a member beside those that are there. What it will be is on disk before the others let it in, so a crash in
// between leaves nobody in that does not come.
func (s *Store) startLearner(ctx context.Context) error {
	o, path := s.embeddedOptions(), filepath.Join(s.options.Dir, pendingMemberFile)
	var t memberConfig
	steps := []func() error{
		func() (err error) { t, err = loadOrCreatePending(path, o); return err },
		func() (err error) { t.Join, err = s.addLearner(ctx, t); return err },
		func() error { return s.removeData() }, // of a member that was taken out
		func() error { return writeMemberConfig(path, t) },
		func() error {
			return errors.Join(os.Rename(path, filepath.Join(o.Dir, memberFile)), syncDir(o.Dir))
		},
	}
	if HasMember(o.Dir) {
		steps = nil
	}
	return s.runSteps(append(steps, func() error { return s.startMember(ctx, o) })...)
}

// startMember starts the member, in place of one that has stopped.
func (s *Store) startMember(ctx context.Context, o EmbeddedOptions) error {
	if err := s.closeMember(); err != nil {
		return err
	}
	member, err := StartEmbedded(ctx, o)
	if err == nil {
		s.member = member
		s.ownClientPort.Store(&member.client)
	}
	return err
}

// loadOrCreatePending is the seat at path, which is written where there is none.
func loadOrCreatePending(path string, o EmbeddedOptions) (memberConfig, error) {
	t, err := readMemberConfig(path)
	if errors.Is(err, fs.ErrNotExist) {
		if t, err = newMemberConfig(o); err == nil {
			err = writeMemberConfig(path, t)
		}
	}
	return t, err
}

// addLearner has the others let the member of t in, unless they have, and returns who they are, with it.
func (s *Store) addLearner(ctx context.Context, t memberConfig) (join string, err error) {
	peers, err := s.listPeers(ctx)
	if err != nil {
		return "", err
	}
	if !slices.ContainsFunc(peers, func(h peer) bool { return h.peerURL == t.PeerURL }) {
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
		if h.peerURL == t.PeerURL {
			h.name = t.Name
		}
		cluster = append(cluster, h.name+"="+h.peerURL)
	}
	return strings.Join(cluster, ","), nil
}

// removeSelf takes the own member out and gives its seat up.
func (s *Store) removeSelf(ctx context.Context, id uint64) error {
	if t, err := readMemberConfig(filepath.Join(s.options.Dir, memberFile)); err == nil {
		if others := without(s.client.Endpoints(), t.ClientURL); len(others) > 0 {
			s.client.SetEndpoints(others...)
		}
	}
	return s.runSteps(func() error { _, err := s.client.MemberRemove(ctx, id); return err }, s.cleanUp)
}

// MoveAside stops the member and moves its directory, which is an old copy, to another: it has forgotten what it agreed to. The
// others let it in anew. Where nobody else is known it stays: there is no other copy.
func (s *Store) MoveAside(to string) error {
	t, err := readMemberConfig(filepath.Join(s.options.Dir, memberFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	others := without(s.client.Endpoints(), t.ClientURL)
	if len(others) == 0 {
		return nil
	}
	s.client.SetEndpoints(others...)
	return errors.Join(s.closeMember(), os.Rename(s.options.Dir, to), syncDir(filepath.Dir(to)))
}

// cleanUp stops the member, which the others have taken out, and removes what is left of it.
func (s *Store) cleanUp() error {
	return s.runSteps(
		s.closeMember,
		func() error {
			return errors.Join(os.Remove(filepath.Join(s.options.Dir, memberFile)), syncDir(s.options.Dir))
		},
		s.removeData,
	)
}

// removeData removes the data of a member.
func (s *Store) removeData() error {
	return errors.Join(os.RemoveAll(filepath.Join(s.options.Dir, etcdDataDir)), syncDir(s.options.Dir))
}

func without(list []string, one string) []string {
	return slices.DeleteFunc(slices.Clone(list), func(s string) bool { return s == one })
}

func syncDir(path string) error {
	dir, err := os.Open(path)
	if err != nil {
		return err
	}
	return errors.Join(dir.Sync(), dir.Close())
}
