package operations

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/e2e/backups"
	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/testing/certs"
)

const (
	systemd     = "../../../../manifests/systemd"
	mirrorFiles = "../../../../manifests/mirror"
	mirrorUnit  = "pebbledash-mirror"
	// startTimeout and stopTimeout limit how long systemctl waits for a unit to start and to stop.
	startTimeout = time.Minute
	stopTimeout  = 30 * time.Second
)

// machines simulates m1, m2, m3 and the operator's machine in one folder.
type machines struct {
	root    string
	program string // the program that the units start

	// network is the prefix of the loopback addresses that the test uses in place of the documentation's "10.0.0.".
	// No other test uses this subnet, so the ports that the documentation mentions are free.
	network string
	// bucket is a local stand-in for the S3 bucket in the documentation's examples. It is nil if the test needs no
	// bucket.
	bucket *backups.Bucket

	mu      sync.Mutex
	units   map[string]*unit
	writers []*writer
	// requireOutcome makes the test fail if the outcome of any write is unknown.
	requireOutcome bool
}

// unit is the process of a started systemd unit.
type unit struct {
	cmd *exec.Cmd
	// ready is closed when the process sends READY=1. exited is closed when the process exits.
	ready, exited chan struct{}
}

// localize replaces the addresses and folders in the text of a documentation page with those of this test.
func (m *machines) localize(text string) string {
	for _, folder := range []string{"/etc/", "/var/", "/usr/local/", "/usr/share/"} {
		text = strings.ReplaceAll(text, folder, m.root+folder)
	}
	if m.bucket != nil {
		text = strings.NewReplacer(exampleBucket, m.bucket.URL, "change-this-id", backups.AccessKey, "change-this-secret", backups.SecretKey).Replace(text)
	}
	return strings.ReplaceAll(text, "10.0.0.", m.network)
}

// newMachines sets up the machines as docs/production.md describes, optionally with certificates. Their units
// run the given program in place of pebbledash.
func newMachines(t *testing.T, program string, certificates bool) *machines {
	t.Helper()
	m := &machines{root: t.TempDir(), program: program, network: fmt.Sprintf("127.%d.%d.", 1+rand.IntN(254), rand.IntN(256)), units: map[string]*unit{}}
	for _, folder := range []string{"bin", "etc/pebbledash/tls", "etc/systemd/system", "usr/local/bin", "var/lib/pebbledash", "var/backups"} {
		require.NoError(t, os.MkdirAll(filepath.Join(m.root, folder), 0o700))
	}
	require.NoError(t, os.Symlink(program, filepath.Join(m.root, "usr/local/bin/pebbledash")))
	files, err := filepath.Glob(filepath.Join(systemd, "*.env"))
	require.NoError(t, err)
	require.Len(t, files, 3)
	for _, file := range files {
		m.install(t, file, filepath.Join("etc/pebbledash", filepath.Base(file)))
	}
	m.install(t, filepath.Join(systemd, "pebbledash@.service"), "etc/systemd/system/pebbledash@.service")
	m.install(t, filepath.Join(mirrorFiles, mirrorUnit+".service"), "etc/systemd/system/"+mirrorUnit+".service")
	m.install(t, filepath.Join(mirrorFiles, "mirror.env"), "etc/pebbledash/mirror.env")
	if certificates {
		m.createCertificates(t)
	}

	socket := filepath.Join(m.root, "socket")
	listener, err := net.Listen("unix", socket)
	require.NoError(t, err)
	served := &http.Server{Handler: m, ReadHeaderTimeout: time.Minute}
	go func() { _ = served.Serve(listener) }()
	t.Cleanup(func() {
		require.NoError(t, served.Close())
		m.stopAll(t)
	})
	for _, name := range []string{"systemctl", "writer", "falsify"} {
		m.command(t, name, `exec curl -s --fail-with-body --unix-socket `+socket+` --data-binary "$*" http://here/`+name)
	}
	// The fake ssh runs the command locally. It unsets the caller's variables, because a real ssh does not forward
	// them. "pebbledash restore" looks for its member in the real /etc, so it gets the machine's variables instead.
	m.command(t, "ssh", `if [[ $* == *"pebbledash restore"* ]]; then set -a; . `+m.root+`/etc/pebbledash/$1.env; set +a; fi
shift; unset ${!AWS_*} ${!PEBBLEDASH_*}; AWS_EC2_METADATA_DISABLED=true exec bash -c "$*"`)
	return m
}

func (m *machines) install(t *testing.T, from, to string) {
	t.Helper()
	content, err := os.ReadFile(from)
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(filepath.Join(m.root, to), []byte(m.localize(string(content))), 0o600))
}

func (m *machines) command(t *testing.T, name, text string) {
	t.Helper()
	require.NoError(t, os.WriteFile(filepath.Join(m.root, "bin", name), []byte("#!/bin/bash\n"+text+"\n"), 0o700))
}

// createCertificates creates the certificate files that are named in the env files. All machines share these
// certificates.
func (m *machines) createCertificates(t *testing.T) {
	t.Helper()
	folder := filepath.Join(m.root, "etc/pebbledash/tls")
	for authority, files := range map[string][]string{"ca": {"server", "client"}, "peer-ca": {"peer"}} {
		made := t.TempDir()
		ca, err := certs.NewLasting(made, authority)
		require.NoError(t, err)
		require.NoError(t, os.Rename(filepath.Join(made, "ca.crt"), filepath.Join(folder, authority+".crt")))
		for _, file := range files {
			require.NoError(t, ca.Issue(file, file, "127.0.0.1", m.network+"1", m.network+"2", m.network+"3", m.network+"9"))
			for _, kind := range []string{".crt", ".key"} {
				require.NoError(t, os.Rename(filepath.Join(made, file+kind), filepath.Join(folder, file+kind)))
			}
		}
	}
}

// ServeHTTP does the work of the fake commands "systemctl", "writer" and "falsify". These are shell scripts that post
// their arguments to this handler.
func (m *machines) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body, err := io.ReadAll(r.Body)
	words := strings.Fields(string(body))
	var said string
	switch {
	case err != nil:
	case r.URL.Path == "/writer":
		said, err = m.writer(words)
	case r.URL.Path == "/falsify":
		err = m.falsify(words)
	default:
		err = m.systemctl(r.Context(), words)
	}
	if err != nil {
		http.Error(w, r.URL.Path[1:]+": "+err.Error(), http.StatusInternalServerError)
		return
	}
	_, _ = io.WriteString(w, said)
}

// systemctl implements start, restart, stop, enable and disable for the units pebbledash@NAME,
// mirrorUnit and followerUnit. daemon-reload does nothing.
func (m *machines) systemctl(ctx context.Context, words []string) error {
	wait := !slices.Contains(words, "--no-block")
	words = slices.DeleteFunc(words, func(w string) bool { return strings.HasPrefix(w, "--") })
	if len(words) == 0 {
		return errors.New("nothing to do")
	}
	for _, name := range words[1:] {
		instance, ok := strings.CutPrefix(name, "pebbledash@")
		ok = ok || name == followerUnit || name == mirrorUnit
		if !ok {
			return fmt.Errorf("no unit %q", name)
		}
		switch words[0] {
		case "restart":
			if err := m.stop(ctx, instance); err != nil {
				return err
			}
			fallthrough
		case "start", "enable":
			if err := m.start(ctx, instance, wait); err != nil {
				return err
			}
		case "stop", "disable":
			if err := m.stop(ctx, instance); err != nil {
				return err
			}
		default:
			return fmt.Errorf("no command %q", words[0])
		}
	}
	return nil
}

// unitLines returns the values of key in the unit file of instance.
func (m *machines) unitLines(key, instance string) ([]string, error) {
	unit := "pebbledash@"
	if instance == followerUnit || instance == mirrorUnit {
		unit = instance
	}
	content, err := os.ReadFile(filepath.Join(m.root, "etc/systemd/system", unit+".service"))
	if err != nil {
		return nil, err
	}
	var values []string
	for line := range strings.Lines(string(content)) {
		if value, ok := strings.CutPrefix(line, key+"="); ok {
			values = append(values, strings.ReplaceAll(strings.TrimSpace(value), "%i", instance))
		}
	}
	if len(values) == 0 {
		return nil, fmt.Errorf("the unit has no %s", key)
	}
	return values, nil
}

// environment returns the environment variables of a unit.
func (m *machines) environment(instance string) ([]string, error) {
	files, err := m.unitLines("EnvironmentFile", instance)
	if err != nil {
		return nil, err
	}
	env := []string{"PATH=" + os.Getenv("PATH")}
	for _, file := range files {
		content, err := os.ReadFile(file)
		if err != nil {
			return nil, err
		}
		for line := range strings.Lines(string(content)) {
			if line = strings.TrimSpace(line); line != "" && !strings.HasPrefix(line, "#") {
				env = append(env, line)
			}
		}
	}
	return env, nil
}

// start starts a unit. If wait is set, it waits until the unit reports that it is ready.
func (m *machines) start(ctx context.Context, instance string, wait bool) error {
	commands, err := m.unitLines("ExecStart", instance)
	if err != nil {
		return err
	}
	env, err := m.environment(instance)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Join(m.root, "var/lib/pebbledash", instance), 0o700); err != nil {
		return err // Under systemd, StateDirectory= would create this folder.
	}
	words := m.expandCommand(commands[0], env)
	u, err := m.launch(instance, exec.Command(words[0], words[1:]...), env)
	// The follower's unit has Type=exec, so systemd does not wait for its readiness.
	if err != nil || !wait || instance == followerUnit {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	select {
	case <-u.ready:
		return nil
	case <-u.exited:
		return fmt.Errorf("%s exited with %v:\n%s", instance, u.cmd.ProcessState, m.logTail(instance))
	case <-ctx.Done():
		return fmt.Errorf("%s is not ready:\n%s", instance, m.logTail(instance))
	}
}

// expandCommand expands a unit's ExecStart as systemd does.
func (m *machines) expandCommand(line string, env []string) []string {
	words := strings.Fields(os.Expand(line, func(name string) (value string) {
		for _, e := range env {
			if rest, ok := strings.CutPrefix(e, name+"="); ok {
				value = rest
			}
		}
		return value
	}))
	words[0] = filepath.Join(m.root, "usr/local/bin", filepath.Base(words[0]))
	return words
}

func (m *machines) launch(instance string, cmd *exec.Cmd, env []string) (*unit, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if u := m.units[instance]; u != nil {
		select {
		case <-u.exited:
		default:
			return nil, fmt.Errorf("%s is already running", instance)
		}
	}
	path := filepath.Join(m.root, instance+".notify")
	if err := os.RemoveAll(path); err != nil {
		return nil, err
	}
	notified, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: path, Net: "unixgram"})
	if err != nil {
		return nil, err
	}
	log, err := os.OpenFile(m.logPath(instance), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return nil, errors.Join(err, notified.Close())
	}
	u := &unit{cmd: cmd, ready: make(chan struct{}), exited: make(chan struct{})}
	cmd.Dir = m.root
	cmd.Env = append(env, "NOTIFY_SOCKET="+path)
	cmd.Stdout = log
	cmd.Stderr = log
	if err := cmd.Start(); err != nil {
		return nil, errors.Join(err, notified.Close(), log.Close())
	}
	m.units[instance] = u
	go func() {
		buffer := make([]byte, 1<<10)
		// Read on after READY=1, as systemd does. A full socket would delay the member's later notifications, and its exit.
		markReady := sync.OnceFunc(func() { close(u.ready) })
		for {
			n, err := notified.Read(buffer)
			if err != nil {
				return
			}
			if bytes.Contains(buffer[:n], []byte("READY=1")) {
				markReady()
			}
		}
	}()
	go func() {
		_ = cmd.Wait()
		_ = notified.Close()
		_ = log.Close()
		close(u.exited)
	}()
	return u, nil
}

// stop stops a unit as systemd does. It fails if the unit's process exits with an error, or had already exited
// with an error before the call.
func (m *machines) stop(ctx context.Context, instance string) error {
	m.mu.Lock()
	u := m.units[instance]
	m.mu.Unlock()
	if u == nil {
		return fmt.Errorf("%s was never started", instance)
	}
	if err := u.cmd.Process.Signal(syscall.SIGTERM); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, stopTimeout)
	defer cancel()
	select {
	case <-u.exited:
	case <-ctx.Done():
		return fmt.Errorf("%s does not stop:\n%s", instance, m.logTail(instance))
	}
	status, _ := u.cmd.ProcessState.Sys().(syscall.WaitStatus)
	if u.cmd.ProcessState.ExitCode() != 0 && status.Signal() != syscall.SIGTERM {
		return fmt.Errorf("%s exited with %v:\n%s", instance, u.cmd.ProcessState, m.logTail(instance))
	}
	return nil
}

// stopAll stops all writers and kills all units.
func (m *machines) stopAll(t *testing.T) {
	t.Helper()
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, w := range m.writers {
		_, _ = w.stop(0)
	}
	for name, u := range m.units {
		_ = u.cmd.Process.Kill()
		<-u.exited
		if t.Failed() {
			t.Logf("the log of %s ends:\n%s", name, m.logTail(name))
		}
	}
}

func (m *machines) logPath(instance string) string { return filepath.Join(m.root, instance+".log") }

func (m *machines) logTail(instance string) string {
	log, err := os.ReadFile(m.logPath(instance))
	if err != nil {
		return err.Error()
	}
	return string(log[max(0, len(log)-4<<10):])
}

// run runs a script with the simulated commands in its PATH.
func (m *machines) run(ctx context.Context, text string, path ...string) (string, error) {
	cmd := exec.CommandContext(ctx, "bash", "-c", text)
	cmd.Dir = filepath.Join(m.root, "var/backups")
	cmd.Env = []string{"HOME=" + m.root, "PATH=" + strings.Join(append(path, filepath.Join(m.root, "bin"), os.Getenv("PATH")), ":")}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	cmd.WaitDelay = stopTimeout
	out, err := cmd.CombinedOutput()
	// Kill the script's background processes.
	_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL)
	return string(out), err
}

var realTime = clock.Real{}
