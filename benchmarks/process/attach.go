//go:build linux

package process

import (
	"os"
	"os/exec"
)

// Attach returns a Server for a process that the caller starts and stops. The process must keep its data in dir/data.
// The Server can only report the process's resource usage.
func Attach(pid int, dir string) (*Server, error) {
	p, err := os.FindProcess(pid)
	if err != nil {
		return nil, err
	}
	return &Server{cmd: &exec.Cmd{Process: p}, dir: dir}, nil
}
