package server

import "syscall"

// dieWithParent makes the kernel kill the process when the *thread* that started it exits. NB: the caller must
// stay locked to that thread while the process runs.
func dieWithParent() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
}
