package server

import "syscall"

// dieWithParent returns attributes that make the kernel kill a child process when its parent exits.
//
// NB: the parent is the OS thread that started the child. The caller must stay locked to that thread while the child
// runs.
func dieWithParent() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
}
