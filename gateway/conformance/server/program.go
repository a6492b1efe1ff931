package server

import (
	"os"
	"os/exec"
	"runtime"
	"testing"
)

// RunProgram starts another program than a member, with its output appended to a file, and kills it when
// the test ends. The returned channel is closed when it has ended.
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
		// See dieWithParent. A thread that stayed locked would end, and with it other children that it has started.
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
			tb.Logf("the log %s ends:\n%s", logPath, logTail(logPath))
		}
	})
	return exited
}
