package lint

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// sources returns the text of all Go files as two strings: the tests, and the remaining code.
func sources(t *testing.T) (string, string) {
	t.Helper()
	var tests, program strings.Builder
	for _, folder := range []string{"gateway", "storage", "pkg", "cmd"} {
		err := filepath.WalkDir("../../"+folder, func(path string, _ fs.DirEntry, err error) error {
			if err != nil || !strings.HasSuffix(path, ".go") {
				return err
			}
			content, err := os.ReadFile(path)
			if strings.HasSuffix(path, "_test.go") {
				tests.Write(content)
			} else {
				program.Write(content)
			}
			return err
		})
		require.NoError(t, err)
	}
	return tests.String(), program.String()
}

// TestLimitsPage checks that the tests, metrics and flags named in docs/limits.md exist.
func TestLimitsPage(t *testing.T) {
	read := func(path string) string {
		content, err := os.ReadFile("../../" + path)
		require.NoError(t, err)
		return string(content)
	}
	tests, program := sources(t)
	metrics := read("docs/metrics.md")
	rows := 0
	for _, row := range regexp.MustCompile(`(?m)^\| .* \|$`).FindAllString(read("docs/limits.md"), -1) {
		if strings.HasPrefix(row, "| what |") || strings.HasPrefix(row, "| --- |") {
			continue
		}
		rows++
		cells := strings.Split(strings.Trim(row, "|"), "|")
		require.Len(t, cells, 6, row)
		require.Contains(t, cells[5], "`Test", "the row names no test: %s", row)
		for _, name := range regexp.MustCompile("`([^`]+)`").FindAllStringSubmatch(row, -1) {
			switch name := name[1]; {
			case strings.HasPrefix(name, "Test"):
				require.Contains(t, tests, "func "+name+"(t *testing.T)", "there is no test %s", name)
			case strings.HasPrefix(name, "--"):
				require.Contains(t, program, `"`+name[2:]+`",`, "there is no flag %s", name)
			case !strings.HasPrefix(name, "etcd_") && !strings.HasPrefix(name, "grpc_"):
				require.Contains(t, metrics, "| pebbledash_"+name+" ", "there is no metric %s", name)
			}
		}
	}
	require.Greater(t, rows, 30)
}

// TestWaitsPage checks that the tests named in each row of docs/operations/waits.md exist.
func TestWaitsPage(t *testing.T) {
	page, err := os.ReadFile("../../docs/operations/waits.md")
	require.NoError(t, err)
	tests, _ := sources(t)
	for row := range strings.Lines(string(page)) {
		if !strings.HasPrefix(row, "| ") || strings.HasPrefix(row, "| what |") || strings.HasPrefix(row, "| --- |") {
			continue
		}
		names := regexp.MustCompile(`Test\w+`).FindAllString(row, -1)
		require.NotEmpty(t, names, "a row without a test: %s", row)
		for _, name := range names {
			if !strings.Contains(tests, "func "+name+"(t *testing.T)") {
				t.Errorf("there is no test %s", name)
			}
		}
	}
}
