package crash_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// task is a long operation during which the server is killed.
type task struct {
	name string
	do   func(context.Context, *session) error
}

// tasks lists the operations that killDuringTask interrupts, in rotation.
var tasks = []task{
	{"compaction", func(ctx context.Context, s *session) error {
		w := &writer{client: newClient("the compactor", s.ledger, s.conn), watches: s.watches, random: rand.New(rand.NewPCG(s.seed, uint64(s.stats.kills)))}
		return w.compact(ctx, true)
	}},
	{"snapshot", func(ctx context.Context, s *session) error {
		r, err := s.library.Snapshot(ctx)
		if err != nil {
			return err
		}
		defer r.Close()
		_, err = io.Copy(io.Discard, r)
		return err
	}},
	{"backup", func(ctx context.Context, s *session) error { return s.backup(ctx) }},
	{"stop", func(_ context.Context, s *session) error {
		s.ledger.expectErrors()
		state, err := s.server.Stop()
		if err != nil {
			return err
		}
		// etcd exits by raising SIGTERM again, so death by that signal counts as a clean exit.
		if status, ok := state.Sys().(syscall.WaitStatus); ok && status.Signal() != syscall.SIGTERM && !state.Success() {
			return errors.New(state.String())
		}
		return nil
	}},
}

// killDuringTask starts the next task, such as a backup, and kills the server after a random delay. The kill should
// interrupt the task. So killDuringTask shortens future delays if the task finished first, and lengthens them
// otherwise.
func (s *session) killDuringTask(ctx context.Context, t *testing.T) {
	t.Helper()
	task := tasks[s.stats.kills%len(tasks)]
	if task.name == "backup" && target.Target == server.Etcd {
		task = tasks[0]
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	delayLimit := max(s.maxKillDelays[task.name], time.Millisecond)
	over := make(chan error, 1)
	began := s.clk.Now()
	go func() { over <- task.do(ctx, s) }()
	var early error
	done := true
	select {
	case <-s.clk.After(time.Duration(s.random.Int64N(int64(delayLimit)))):
		select {
		case early = <-over:
		default:
			done = false
		}
	case early = <-over:
	}
	if early != nil {
		s.Violation("a %s failed before the kill: %v", task.name, early)
	}
	s.ledger.expectErrors()
	if err := s.server.Kill(); err != nil {
		t.Fatal(err)
	}
	s.stats.kills++
	cancel()
	if done || <-over == nil {
		s.maxKillDelays[task.name] = s.clk.Since(began) / 2
		return
	}
	s.maxKillDelays[task.name] = 2 * delayLimit
	s.stats.killsByTask[task.name]++
}

func (s *session) repository() string {
	return filepath.Join(filepath.Dir(s.server.DataDir()), "repository")
}

// backup adds a backup to the session's repository.
func (s *session) backup(ctx context.Context) error {
	out, err := exec.CommandContext(ctx, target.Path, "backup", "create", "--full", "--allow-unencrypted",
		"--repository="+s.repository(), "--endpoints="+s.server.Endpoint()).CombinedOutput()
	if err != nil {
		return fmt.Errorf("%w: %s", err, out)
	}
	return nil
}

// verifyBackups makes a last backup, and then verifies all backups in the repository.
func (s *session) verifyBackups(ctx context.Context) {
	if target.Target == server.Etcd {
		return
	}
	if err := s.backup(ctx); err != nil {
		s.Violation("the last backup failed: %v", err)
		return
	}
	out, err := exec.CommandContext(ctx, target.Path, "backup", "verify", "--repository="+s.repository()).CombinedOutput()
	if err != nil {
		s.Violation("the backups are damaged: %v: %s", err, out)
	}
	if err := os.RemoveAll(s.repository()); err != nil {
		s.Violation("%v", err)
	}
}
