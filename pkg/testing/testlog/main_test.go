package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

const events = `make: building
{"Action":"skip","Package":"a","Test":"TestLong"}
{"Action":"output","Package":"a","Test":"TestLong","Output":"chatter\n"}
{"Action":"pass","Package":"a","Test":"TestLong"}
{"Action":"output","Package":"a","Test":"TestHelm","Output":"    a_test.go:7: there is no helm\n"}
{"Action":"output","Package":"a","Test":"TestHelm","Output":"--- SKIP: TestHelm\n"}
{"Action":"skip","Package":"a","Test":"TestHelm"}
{"Action":"pass","Package":"b","Test":"TestHelm"}
{"Action":"output","Package":"a","Test":"TestBad","Output":"wrong\n"}
{"Action":"fail","Package":"a","Test":"TestBad"}
{"Action":"output","Package":"a","Test":"TestHang","Output":"panic: timeout\n"}
{"Action":"output","Package":"a","Output":"FAIL a\n"}
{"Action":"fail","Package":"a"}
`

func TestFailuresAreShown(t *testing.T) {
	var out strings.Builder
	require.NoError(t, run(nil, strings.NewReader(events), &out))
	require.Equal(t, "make: building\nwrong\nFAIL a\n--- FAIL: a TestHang did not end\npanic: timeout\n", out.String())
}

func TestSkips(t *testing.T) {
	var out strings.Builder
	check := func(expected string) error {
		file := filepath.Join(t.TempDir(), "skips")
		require.NoError(t, os.WriteFile(file, []byte(expected), 0o600))
		return run([]string{file}, strings.NewReader(events), &out)
	}
	require.ErrorContains(t, check("# helm|\n\nTestHelm: too slow\n"), "a TestHelm: there is no helm")
	require.NoError(t, check("^a TestHelm: there is no\n"))
	require.Equal(t, "skipped: a TestHelm: there is no helm\n", out.String())
}
