package server

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
)

// WithMemoryLimit returns a script that runs a command in a new control group, and appends its own arguments. The words of
// the command may use the shell's variables. The test is skipped if it cannot create control groups.
func WithMemoryLimit(tb testing.TB, mib int, command ...string) string {
	tb.Helper()
	root := "/sys/fs/cgroup/memory"
	limitFile := "memory.limit_in_bytes"
	if _, err := os.Stat(root); err != nil {
		root = "/sys/fs/cgroup"
		limitFile = "memory.max"
	}
	prefix := fmt.Sprintf("%s/pebbledash-test-%d-", root, os.Getpid())
	tb.Cleanup(func() {
		groups, _ := filepath.Glob(prefix + "*")
		for _, g := range groups {
			if err := os.Remove(g); err != nil {
				tb.Error(err)
			}
		}
	})
	_ = os.Mkdir(prefix, 0o700) // The next line notices a failure.
	if _, err := os.Stat(filepath.Join(prefix, limitFile)); err != nil {
		tb.Skipf("needs a control group: %v", err)
	}
	var words []string
	for _, word := range command {
		words = append(words, strconv.Quote(word))
	}
	script := filepath.Join(tb.TempDir(), "pebbledash")
	text := fmt.Appendf(nil, "#!/bin/sh -e\ng=%s$$\nmkdir -p $g\necho %dM >$g/%s\necho $$ >$g/cgroup.procs\nexec %s \"$@\"\n",
		prefix, mib, limitFile, strings.Join(words, " "))
	if err := os.WriteFile(script, text, 0o700); err != nil {
		tb.Fatal(err)
	}
	return script
}
