//go:build linux

package process

import (
	"os"
	"os/exec"
)

// Attach returns a Server for an existing process, only to read its resource usage. The caller starts and stops the
// process. The process must keep its data in dir/data.
func Attach(pid int, dir string) (*Server, error) {
	p, err := os.FindProcess(pid)
	if err != nil {
		return nil, err
	}
	return &Server{cmd: &exec.Cmd{Process: p}, dir: dir}, nil
}
