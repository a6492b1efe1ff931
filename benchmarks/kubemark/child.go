//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/pebbledash/pebbledash/benchmarks/openloop"
	"github.com/pebbledash/pebbledash/benchmarks/process"
)

// child is a process of the cluster. Its output is appended to dir/name.log.
type child struct {
	name, binary string
	args         []string
	dir          string // shared by all children; holds the logs
	data         string // the folder with the process's data, or "" if it has none

	cmd    *exec.Cmd
	exited chan struct{}
	// meter measures the process's CPU, memory and disk usage. This field is replaced each time the process starts.
	meter atomic.Pointer[process.Server]
}

// stopGrace is the time between SIGTERM and SIGKILL.
const stopGrace = 20 * time.Second

func (c *child) start() error {
	log, err := os.OpenFile(c.log(), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	defer log.Close()
	c.cmd = exec.Command(c.binary, c.args...)
	c.cmd.Stdout, c.cmd.Stderr, c.cmd.Dir = log, log, c.dir
	c.cmd.Env = append(process.Environ(), "HOME="+c.dir)
	// Use a separate process group, so that Ctrl-C does not reach the child. The parent stops its children in order.
	c.cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL, Setpgid: true}
	if c.exited, err = process.Launch(c.cmd); err != nil {
		return fmt.Errorf("cannot start %s: %w", c.name, err)
	}
	c.meter.Store(process.Attach(c.cmd, c.data))
	return nil
}

func (c *child) log() string { return filepath.Join(c.dir, c.name+".log") }

// alive returns an error if the process has exited by itself. The error includes the end of the process's log.
func (c *child) alive() error {
	select {
	case <-c.exited:
		return fmt.Errorf("%s exited unexpectedly (%v); last log lines:\n%s",
			c.name, c.cmd.ProcessState, process.LogTail(c.log()))
	default:
		return nil
	}
}

// stop sends SIGTERM, and kills the process if it has not exited after stopGrace.
func (c *child) stop() error {
	if c.cmd == nil || c.cmd.Process == nil {
		return nil
	}
	err := c.cmd.Process.Signal(syscall.SIGTERM)
	select {
	case <-c.exited:
	case <-time.After(stopGrace):
		err = errors.Join(err, fmt.Errorf("%s did not exit within %v of SIGTERM", c.name, stopGrace), c.kill())
	}
	if errors.Is(err, os.ErrProcessDone) {
		return nil
	}
	return err
}

// kill kills the process and waits for it to exit.
func (c *child) kill() error {
	if c.cmd == nil || c.cmd.Process == nil {
		return nil
	}
	err := c.cmd.Process.Kill()
	<-c.exited
	if errors.Is(err, os.ErrProcessDone) {
		return nil
	}
	return err
}

// wait polls until isReady returns true. It fails if ctx is done, the timeout expires, or the process exits.
func (c *child) wait(ctx context.Context, timeout time.Duration, isReady func(context.Context) bool) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	for !isReady(ctx) {
		if err := c.alive(); err != nil {
			return err
		}
		if !pause(ctx, 100*time.Millisecond) {
			return fmt.Errorf("%s is not ready: %w; last log lines:\n%s",
				c.name, context.Cause(ctx), process.LogTail(c.log()))
		}
	}
	return nil
}

// pause sleeps for d. It returns false if ctx is done first.
func pause(ctx context.Context, d time.Duration) bool { return openloop.Sleep(ctx, d) == nil }
