//go:build linux

package faults

import (
	"os"
	"runtime"
	"testing"

	"golang.org/x/sys/unix"
)

// skipUnlessNamespaces skips the test if network namespaces are not available.
func skipUnlessNamespaces(t *testing.T) {
	t.Helper()
	if why := unsupportedReason(); why != "" {
		t.Skip(why)
	}
}

// inNamespace calls fn on a thread that is temporarily in the named network namespace. Sockets that fn opens stay in
// that namespace.
func inNamespace(t *testing.T, name string, fn func() error) {
	t.Helper()
	home, err := os.Open("/proc/self/ns/net")
	if err != nil {
		t.Fatal(err)
	}
	defer home.Close()
	there, err := os.Open("/run/netns/" + name)
	if err != nil {
		t.Fatal(err)
	}
	defer there.Close()
	done := make(chan error)
	go func() {
		// Setns affects only this thread. If switching back fails, keep the thread locked, so that Go discards it when
		// the goroutine exits.
		runtime.LockOSThread()
		err := unix.Setns(int(there.Fd()), unix.CLONE_NEWNET)
		if err == nil {
			err = fn()
			if back := unix.Setns(int(home.Fd()), unix.CLONE_NEWNET); back == nil {
				runtime.UnlockOSThread()
			}
		}
		done <- err
	}()
	if err := <-done; err != nil {
		t.Fatal(err)
	}
}
