package subprocess

import "syscall"

// dieWithParent makes the kernel kill a child process when the OS thread that started it exits. See [Launch].
func dieWithParent(attr *syscall.SysProcAttr) { attr.Pdeathsig = syscall.SIGKILL }
