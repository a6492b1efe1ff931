package layouts

import (
	"bytes"
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/testing/certs"
	"github.com/pebbledash/pebbledash/pkg/testing/netns"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

const (
	// hangTimeout bounds every test.
	hangTimeout = 5 * time.Minute
	// program is where all users of a machine find pebbledash.
	program = "/etc/bin/pebbledash"

	root        = 0
	serviceUser = 901
	stranger    = 902
)

// target is the program under test. It is set once, before any test runs.
var target *server.Binary

func TestMain(m *testing.M) { os.Exit(server.RunTests(m, &target)) }

// A machine has an empty /etc and /var/lib, and a network of its own. Its addresses are 127.0.0.x.
type machine struct {
	t   *testing.T
	ctx context.Context
	// manifests is the absolute path of the project's folder of that name.
	manifests string
	authority *certs.Authority
}

// newMachine moves the test's thread into new namespaces. The thread ends with the test.
//
// NB: other goroutines, such as those of subtests, still see the real /etc.
func newMachine(t *testing.T) *machine {
	t.Helper()
	if target.Target != server.Pebbledash {
		t.Skip("applies only to Pebbledash")
	}
	t.Parallel()
	m := &machine{t: t}
	ctx, cancel := context.WithTimeout(t.Context(), hangTimeout)
	t.Cleanup(cancel)
	m.ctx = ctx
	var err error
	m.manifests, err = filepath.Abs("../../../../manifests")
	require.NoError(t, err)
	m.authority, err = certs.New(t.TempDir(), "ca")
	require.NoError(t, err)

	runtime.LockOSThread()
	if err := unix.Unshare(unix.CLONE_NEWNS | unix.CLONE_NEWNET); err != nil {
		t.Skip("needs root, for namespaces and other users:", err)
	}
	require.NoError(t, unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""))
	require.NoError(t, netns.RaiseLoopback())
	require.NoError(t, unix.Mount("etc", "/etc", "tmpfs", 0, "mode=755"))
	m.write(program, "")
	require.NoError(t, unix.Mount(target.Path, program, "", unix.MS_BIND, ""))
	require.NoError(t, unix.Mount("lib", "/var/lib", "tmpfs", 0, "mode=755"))
	return m
}

// write creates a file that all users can read.
func (m *machine) write(path, content string) {
	require.NoError(m.t, os.MkdirAll(filepath.Dir(path), 0o755))
	require.NoError(m.t, os.WriteFile(path, []byte(content), 0o644))
}

func (m *machine) read(path string) string {
	content, err := os.ReadFile(path)
	require.NoError(m.t, err)
	return string(content)
}

// manifest returns a file of the project, with this machine's addresses.
func (m *machine) manifest(name string) string {
	return strings.ReplaceAll(m.read(filepath.Join(m.manifests, name)), "10.0.0.", "127.0.0.1")
}

// issue writes base.crt and base.key, and ca.crt beside them. Only root and the owner can read the key.
func (m *machine) issue(base string, owner int, addresses ...string) {
	require.NoError(m.t, m.authority.Issue("new", filepath.Base(base), addresses...))
	m.write(base+".crt", m.read(m.authority.Path("new.crt")))
	m.write(base+".key", m.read(m.authority.Path("new.key")))
	require.NoError(m.t, os.Chmod(base+".key", 0o600))
	require.NoError(m.t, os.Chown(base+".key", owner, owner))
	m.write(filepath.Join(filepath.Dir(base), "ca.crt"), m.read(m.authority.Path("ca.crt")))
}

// makeDataDir creates a folder as systemd's StateDirectory does.
func (m *machine) makeDataDir(path string, owner int) {
	require.NoError(m.t, os.MkdirAll(filepath.Dir(path), 0o755))
	require.NoError(m.t, os.Mkdir(path, 0o700))
	require.NoError(m.t, os.Chown(path, owner, owner))
}

// command returns a command of a user. As in a shell, variables may precede the program.
func (m *machine) command(user int, words ...string) *exec.Cmd {
	environ := []string{"HOME=/nonexistent"}
	for ; strings.Contains(words[0], "="); words = words[1:] {
		environ = append(environ, words[0])
	}
	cmd := exec.CommandContext(m.ctx, words[0], words[1:]...)
	cmd.Env = environ
	cmd.Dir = "/var/lib"
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: uint32(user), Gid: uint32(user)}}
	return cmd
}

// start runs a server until stop is called, or the test ends.
func (m *machine) start(cmd *exec.Cmd) (stop func()) {
	log := filepath.Join(m.t.TempDir(), "log")
	out, err := os.Create(log)
	require.NoError(m.t, err)
	defer out.Close()
	cmd.Stdout = out
	cmd.Stderr = out
	require.NoError(m.t, cmd.Start())
	stop = func() {
		_ = cmd.Process.Kill() // It may have been stopped before.
		_ = cmd.Wait()
	}
	m.t.Cleanup(func() {
		stop()
		if m.t.Failed() {
			m.t.Logf("%v:\n%s", cmd.Args, m.read(log))
		}
	})
	return stop
}

// inContainer gives a command its own mounts, so that commands on the machine cannot go by its process.
func inContainer(cmd *exec.Cmd) *exec.Cmd {
	cmd.SysProcAttr.Cloneflags = syscall.CLONE_NEWNS
	return cmd
}

// try runs a command line of pebbledash, and returns its standard error. Variables may precede the line.
func (m *machine) try(user int, line string) (string, error) {
	words := strings.Fields(line)
	i := 0
	for strings.Contains(words[i], "=") {
		i++
	}
	cmd := m.command(user, append(append(words[:i:i], program), words[i:]...)...)
	var stdout, stderr bytes.Buffer
	cmd.Stdout = &stdout
	cmd.Stderr = &stderr
	err := cmd.Run()
	require.NoError(m.t, m.ctx.Err(), "%s: %s", line, &stderr)
	require.NotContains(m.t, stdout.String(), "note: using")
	return stderr.String(), err
}

// await repeats a command of root until it succeeds, and returns its standard error.
func (m *machine) await(line string) string {
	m.t.Helper()
	for {
		stderr, err := m.try(root, line)
		if err == nil {
			return m.run(root, line) // The first one may have looked before the server had started.
		}
		require.NoError(m.t, clock.Sleep(m.ctx, clock.Real{}, 200*time.Millisecond), "%s: %s", line, stderr)
	}
}

// run returns the standard error of a command that must succeed.
func (m *machine) run(user int, line string) string {
	m.t.Helper()
	stderr, err := m.try(user, line)
	require.NoError(m.t, err, "%s: %s", line, stderr)
	return stderr
}

// fail returns the standard error of a command that must fail.
func (m *machine) fail(user int, line string) string {
	m.t.Helper()
	stderr, err := m.try(user, line)
	require.Error(m.t, err, "%s: %s", line, stderr)
	return stderr
}
