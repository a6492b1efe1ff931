//go:build linux

package faults

import (
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// clocks lists the offset and the speed of each member's clock.
var clocks = []string{"0s 1", "1h 1.05", "-1h 0.95", "24h 1", "-24h 1"}

// withClocks builds the server with a clock that can be skewed.
//
// A special build is the only way to skew the wall time of one process. Linux's time namespaces cover only the time
// since boot, and Go does not read the time through the C library.
func withClocks(t *testing.T) *server.Binary {
	t.Helper()
	root, err := filepath.Abs("../../../..")
	if err != nil {
		t.Fatal(err)
	}
	clock, err := filepath.Abs("testdata/clock.go.txt")
	if err != nil {
		t.Fatal(err)
	}
	overlay, err := json.Marshal(map[string]map[string]string{
		"Replace": {filepath.Join(root, "pkg/clock/real.go"): clock},
	})
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	file := filepath.Join(dir, "overlay.json")
	program := filepath.Join(dir, "pebbledash")
	if err := os.WriteFile(file, overlay, 0o600); err != nil {
		t.Fatal(err)
	}
	cmd := exec.CommandContext(t.Context(), "go", "build", "-buildvcs=false", "-overlay", file, "-o", program, "./cmd/pebbledash")
	cmd.Dir = root
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	return &server.Binary{Path: program, Target: server.Pebbledash}
}
