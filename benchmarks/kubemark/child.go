//go:build linux

package main

import (
	"context"
	"fmt"
	"os/exec"
	"path/filepath"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/pebbledash/pebbledash/benchmarks/openloop"
	"github.com/pebbledash/pebbledash/benchmarks/process"
	"github.com/pebbledash/pebbledash/pkg/testing/server/subprocess"
)

// child is a process of the cluster. Its output is appended to dir/name.log.
type child struct {
	name, binary string
	args         []string
	dir          string // shared by all children; holds the logs
	data         string // the folder with the process's data, or "" if it has none

	// Process is the latest run. It is nil before the first start.
	*subprocess.Process
	// meter measures the process's CPU, memory and disk usage. This field is replaced each time the process starts.
	meter atomic.Pointer[process.Server]
}

// stopGrace is the time between SIGTERM and SIGKILL.
const stopGrace = 20 * time.Second

func (c *child) start() error {
	cmd := exec.Command(c.binary, c.args...)
	cmd.Dir = c.dir
	cmd.Env = append(process.Environ(), "HOME="+c.dir)
	// Use a separate process group, so that Ctrl-C does not reach the child. The parent stops its children in order.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	p, err := subprocess.Start(c.name, cmd, c.log())
	if err != nil {
		return fmt.Errorf("cannot start %s: %w", c.name, err)
	}
	c.Process = p
	c.meter.Store(process.Attach(cmd, c.data))
	return nil
}

func (c *child) log() string { return filepath.Join(c.dir, c.name+".log") }

// wait polls until isReady returns true. It fails if ctx is done, the timeout expires, or the process exits.
func (c *child) wait(ctx context.Context, timeout time.Duration, isReady func(context.Context) bool) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	for !isReady(ctx) {
		if err := c.CheckRunning(); err != nil {
			return err
		}
		if !pause(ctx, 100*time.Millisecond) {
			return fmt.Errorf("%s is not ready: %w; last log lines:\n%s",
				c.name, context.Cause(ctx), subprocess.LogTail(c.log()))
		}
	}
	return nil
}

// pause sleeps for d. It returns false if ctx is done first.
func pause(ctx context.Context, d time.Duration) bool { return openloop.Sleep(ctx, d) == nil }
