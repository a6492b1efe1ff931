//go:build linux

package process

import (
	"os"
	"os/exec"
)

// Attach returns a Server that only reads the resource usage of an existing process. The process's data must be in
// dir/data. The caller stops the process.
func Attach(pid int, dir string) (*Server, error) {
	p, err := os.FindProcess(pid)
	if err != nil {
		return nil, err
	}
	return &Server{cmd: &exec.Cmd{Process: p}, dir: dir}, nil
}
