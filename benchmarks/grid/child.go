//go:build linux

package main

import (
	"errors"
	"os"
	"os/exec"
	"strconv"
	"syscall"

	"golang.org/x/sys/unix"
)

// The first argument of a child process names its task.
const (
	quietCommand    = "quiet-clients"
	slowSyncCommand = "slow-sync"
)

// childCommand returns a command that runs this program. Ctrl-C does not reach the child, so that the parent can stop
// everything in order. Start it with subprocess.Launch.
func childCommand(args ...string) *exec.Cmd {
	cmd := exec.Command("/proc/self/exe", args...)
	cmd.Stderr = os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
	return cmd
}

// raisePriority lets this process run ahead of the servers and the load. New threads inherit the priority.
func raisePriority() error {
	const niceness = -15
	for range 2 { // The second pass covers threads that started during the first.
		threads, err := os.ReadDir("/proc/self/task")
		if err != nil {
			return err
		}
		for _, thread := range threads {
			id, err := strconv.Atoi(thread.Name())
			if err != nil {
				return err
			}
			if err := unix.Setpriority(unix.PRIO_PROCESS, id, niceness); err != nil && !errors.Is(err, unix.ESRCH) {
				return err
			}
		}
	}
	return nil
}
