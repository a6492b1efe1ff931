//go:build linux

package kube

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/testing/server/subprocess"
)

// process is one running program of the cluster. It writes directly to a log file, so no output is lost if the test
// dies.
type process struct {
	*subprocess.Process
	name string
	log  string // path of the file with its stdout and stderr; a restart appends

	// exitExpected is set before the test stops or kills the process. The exit is then not a failure.
	exitExpected atomic.Bool
}

// startProcess starts bin, which is killed at the latest when t ends.
func startProcess(t *testing.T, dir, name, bin string, args ...string) *process {
	t.Helper()
	p := &process{name: name, log: filepath.Join(dir, name+".log")}
	cmd := exec.Command(bin, args...)
	cmd.Dir = dir
	cmd.Env = append(os.Environ(), "TMPDIR="+dir, "HOME="+dir)
	var err error
	if p.Process, err = subprocess.Start(name, cmd, p.log); err != nil {
		t.Fatalf("start %s: %v", name, err)
	}
	t.Cleanup(func() { p.kill(t) })
	return p
}

// check fails the test if the process has exited unexpectedly.
func (p *process) check(t *testing.T) {
	t.Helper()
	if err := p.CheckRunning(); err != nil && !p.exitExpected.Load() {
		t.Fatal(err)
	}
}

// kill sends SIGKILL, and waits until the process has exited.
func (p *process) kill(t *testing.T) {
	t.Helper()
	p.exitExpected.Store(true)
	if err := p.Kill(); err != nil {
		t.Errorf("kill %s: %v", p.name, err)
	}
}

// stop sends SIGTERM, and then SIGKILL if the process does not exit within grace.
func (p *process) stop(t *testing.T, grace time.Duration) {
	t.Helper()
	p.check(t)
	p.exitExpected.Store(true)
	if err := p.Stop(grace); errors.Is(err, subprocess.ErrNoExit) {
		t.Log(err)
	} else if err != nil {
		t.Errorf("stop %s: %v", p.name, err)
	}
}

// logSize returns the current size of the log, for use as an offset.
func (p *process) logSize(t *testing.T) int64 {
	t.Helper()
	info, err := os.Stat(p.log)
	if err != nil {
		t.Fatal(err)
	}
	return info.Size()
}

// waitLog waits until the given text appears in the log after the given offset.
func (p *process) waitLog(t *testing.T, from int64, text string, within time.Duration) {
	t.Helper()
	poll(t, within, fmt.Sprintf("%s to log %q", p.name, text), func(context.Context) bool {
		p.check(t)
		all, err := os.ReadFile(p.log)
		if err != nil {
			t.Fatal(err)
		}
		return strings.Contains(string(all[from:]), text)
	})
}

// poll checks a condition every 50 ms until it holds, and fails the test after the timeout. Use poll only if there is
// no event to wait for.
func poll(t *testing.T, timeout time.Duration, what string, ready func(context.Context) bool) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()
	tick := time.NewTicker(50 * time.Millisecond) //nolint:forbidigo // Other processes live in real time.
	defer tick.Stop()
	for !ready(ctx) {
		select {
		case <-ctx.Done():
			t.Fatalf("timed out after %s waiting for %s", timeout, what)
		case <-tick.C:
		}
	}
}

// waitFor is like poll, with stepTimeout as the timeout.
func waitFor(t *testing.T, what string, ready func() bool) {
	t.Helper()
	poll(t, stepTimeout, what, func(context.Context) bool { return ready() })
}

// pause waits before a client retries a refused request.
func pause(ctx context.Context) { pauseFor(ctx, 100*time.Millisecond) }

func pauseFor(ctx context.Context, d time.Duration) { _ = clock.Sleep(ctx, clock.Real{}, d) }

// now returns the current time. The rest of the package reads the clock only through it.
func now() time.Time {
	return time.Now() //nolint:forbidigo // What is measured are other processes.
}
