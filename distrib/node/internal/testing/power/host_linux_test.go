package power

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/cambiumdb/cambium/internal/tool/proc"
)

// host is a machine with one drive. Its log is not on that drive.
type host struct {
	name, fileSystem              string
	image, drive, mountPoint, log string // paths; drive is the FUSE file
}

func newHost(t *testing.T, name, fileSystem string) *host {
	path := filepath.Join(t.ArtifactDir(), name)
	h := &host{name: name, fileSystem: fileSystem, image: path + ".img", drive: path + ".fuse", mountPoint: path, log: path + ".log"}
	require.NoError(t, os.Mkdir(h.mountPoint, 0o700))
	require.NoError(t, os.WriteFile(h.log, nil, 0o600))
	require.NoError(t, os.WriteFile(h.image, nil, 0o600))
	require.NoError(t, os.Truncate(h.image, driveBytes))
	out, err := exec.Command("mkfs."+fileSystem, "-q", h.image).CombinedOutput()
	require.NoError(t, err, "%s", out)
	return h
}

func (h *host) nodeDir() string { return filepath.Join(h.mountPoint, "cambium") }

func (h *host) storeDir() string { return filepath.Join(h.nodeDir(), "data") }

// startDrive starts the host's drive for the duration of t. power answers the drive's commands.
//
// A process that waits for its own FUSE connection cannot be killed, so the drive has its own
// process, which alone holds the connection. It also has its own mount namespace, so that its exit
// never unmounts a file system. For the same reason, all drives must start before the first mount.
func (h *host) startDrive(t *testing.T, s *proc.Supervisor, seed uint64, power func(command byte) byte) {
	fd, err := unix.Open("/dev/fuse", unix.O_RDWR|unix.O_CLOEXEC, 0)
	require.NoError(t, err)
	connection := os.NewFile(uintptr(fd), "/dev/fuse")
	require.NoError(t, os.WriteFile(h.drive, nil, 0o600))
	require.NoError(t, unix.Mount(h.name, h.drive, "fuse", 0, fmt.Sprintf("fd=%d,rootmode=%o,user_id=0,group_id=0", fd, unix.S_IFREG)))
	t.Cleanup(func() { require.NoError(t, unix.Unmount(h.drive, unix.MNT_DETACH)) })

	cmd := exec.Command("unshare", "--mount", os.Args[0], "-drive", h.image, "-seed", fmt.Sprint(seed), "-atomic", fmt.Sprint(physicalSectors[h.fileSystem]))
	cmd.Env = append(os.Environ(), "GOMAXPROCS=1")
	cmd.ExtraFiles = []*os.File{connection}
	cmd.Stderr = os.Stderr
	commands, err := cmd.StdoutPipe()
	require.NoError(t, err)
	answers, err := cmd.StdinPipe()
	require.NoError(t, err)
	require.NoError(t, s.Spawn(cmd))
	require.NoError(t, connection.Close())
	t.Cleanup(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	})
	go func() {
		for command := []byte{0}; ; {
			if _, err := commands.Read(command); err != nil {
				return
			}
			_, _ = answers.Write([]byte{power(command[0])})
		}
	}()
	require.FileExists(t, h.drive) // waits for the process to answer
}

// mount mounts the file system for the duration of t. The command claims a free loop
// device in autoclear mode, so the kernel frees it with the mount, even if the test is killed.
func (h *host) mount(t *testing.T) {
	out, err := exec.Command("mount", "-o", "loop", "-t", h.fileSystem, h.drive, h.mountPoint).CombinedOutput()
	require.NoError(t, err, "%s", out)
	t.Cleanup(func() { require.NoError(t, unix.Unmount(h.mountPoint, 0)) })
}
