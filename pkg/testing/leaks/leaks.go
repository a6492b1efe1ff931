package leaks

import (
	"bytes"
	"fmt"
	"os"
	"runtime/pprof"
	"testing"
)

// Main runs the tests, and exits. Call it from TestMain.
func Main(m *testing.M) {
	code := m.Run()
	var stacks bytes.Buffer
	profile := pprof.Lookup("goroutineleak")
	_ = profile.WriteTo(&stacks, 1) // This looks for the leaks. A buffer takes every write.
	if profile.Count() > 0 {
		fmt.Fprintf(os.Stderr, "FAIL: the tests have leaked goroutines\n%s", &stacks)
		code = 1
	}
	os.Exit(code)
}
