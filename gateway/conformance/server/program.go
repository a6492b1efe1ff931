package server

import (
	"os"
	"os/exec"
	"runtime"
	"testing"
)

// RunProgram starts a program other than a cluster member. It appends the program's output to logPath, and kills the
// program when the test ends. The returned channel is closed when the program has exited.
func RunProgram(tb testing.TB, cmd *exec.Cmd, logPath string) <-chan struct{} {
	tb.Helper()
	log, err := os.OpenFile(logPath, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		tb.Fatal(err)
	}
	defer func() { _ = log.Close() }()
	cmd.Stdout, cmd.Stderr, cmd.SysProcAttr = log, log, dieWithParent()
	started, exited := make(chan error), make(chan struct{})
	go func() {
		defer close(exited)
		// The child is killed when the OS thread that started it exits. So reserve this thread while the child runs.
		//
		// NB: the deferred unlock is required. Go destroys the thread of a goroutine that ends while locked, which
		// would kill any other children of that thread.
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		err := cmd.Start()
		if started <- err; err == nil {
			_ = cmd.Wait()
		}
	}()
	if err := <-started; err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() {
		_ = cmd.Process.Kill()
		if <-exited; tb.Failed() {
			tb.Logf("end of the log %s:\n%s", logPath, logTail(logPath))
		}
	})
	return exited
}
