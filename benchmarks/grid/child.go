//go:build linux

package main

import (
	"os"
	"os/exec"
	"syscall"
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
