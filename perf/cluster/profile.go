package cluster

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/cambiumdb/cambium/internal/tool/proc"
)

func (m *engineBench) profileName(step, process string) string {
	return filepath.Join(m.profileDir, fmt.Sprintf("%s-%s-%s.pprof", m.result.Engine, step, process))
}

// profileTimeout limits the wait for a server's profile after the step ends. A paused server never
// responds.
const profileTimeout = 2 * time.Second

// profileServers fetches a CPU profile of the step from each server that has an HTTP endpoint. A
// server that is killed or paused during the step yields no profile.
func (m *engineBench) profileServers(ctx context.Context, g *errgroup.Group, step string, length time.Duration, ended <-chan struct{}) {
	ctx, cancel := context.WithCancel(ctx)
	g.Go(func() error {
		<-ended
		time.AfterFunc(profileTimeout, cancel)
		return nil
	})
	for _, sv := range m.servers.list {
		addr := proc.Field(sv.ReadyLine(), "http")
		if addr == "" {
			continue
		}
		g.Go(func() error {
			if err := fetchProfile(ctx, addr, max(1, int(length.Seconds())), m.profileName(step, sv.Name)); err != nil {
				m.progressf("  could not profile %s: %v\n", sv.Name, err)
			}
			return nil
		})
	}
}

func fetchProfile(ctx context.Context, addr string, seconds int, path string) error {
	profile, err := fetch(ctx, fmt.Sprintf("http://%s/debug/pprof/profile?seconds=%d", addr, seconds))
	if err != nil {
		return err
	}
	return os.WriteFile(path, profile, 0o666)
}

// fetch returns the body of a node's response to a GET request.
func fetch(ctx context.Context, url string) ([]byte, error) {
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return nil, err
	}
	direct := http.Transport{DisableKeepAlives: true, DisableCompression: true} // the default transport obeys proxy variables
	resp, err := direct.RoundTrip(r)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("the node responded with %s", resp.Status)
	}
	return io.ReadAll(resp.Body)
}
