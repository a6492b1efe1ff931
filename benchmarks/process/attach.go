//go:build linux

package process

import (
	"os"
	"os/exec"
)

// Attach wraps a running process in a Server, so that its resource usage can be measured. The Server must be used for
// nothing else, and the caller must stop the process itself. The process must keep its data in dir/data.
func Attach(pid int, dir string) (*Server, error) {
	p, err := os.FindProcess(pid)
	if err != nil {
		return nil, err
	}
	return &Server{cmd: &exec.Cmd{Process: p}, dir: dir}, nil
}
