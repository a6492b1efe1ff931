package lint

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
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

func readFile(t *testing.T, path string) string {
	t.Helper()
	content, err := os.ReadFile(filepath.Join(root, path))
	require.NoError(t, err)
	return string(content)
}

// rowsOf returns the rows of a page's tables whose first column has the given title.
func rowsOf(t *testing.T, page, title string) (rows []string) {
	t.Helper()
	for paragraph := range strings.SplitSeq(readFile(t, page), "\n\n") {
		if strings.HasPrefix(paragraph, "| "+title+" |") {
			lines := strings.Split(strings.TrimSpace(paragraph), "\n")
			for _, row := range lines[2:] {
				require.Equal(t, strings.Count(lines[0], "|"), strings.Count(row, "|"), row)
				rows = append(rows, row)
			}
		}
	}
	require.NotEmpty(t, rows, page)
	return rows
}

// TestLimitsPage checks that the metrics and flags in the tables of docs/limits.md and docs/overload.md exist.
func TestLimitsPage(t *testing.T) {
	_, program := sources(t)
	metrics := readFile(t, "docs/metrics.md")
	for _, row := range slices.Concat(rowsOf(t, "docs/limits.md", "what"), rowsOf(t, "docs/overload.md", "what")) {
		for _, name := range regexp.MustCompile("`([^`]+)`").FindAllStringSubmatch(row, -1) {
			switch name := name[1]; {
			case strings.HasPrefix(name, "--"):
				require.Contains(t, program, `"`+name[2:]+`",`, "there is no flag %s", name)
			case !strings.HasPrefix(name, "etcd_") && !strings.HasPrefix(name, "grpc_"):
				require.Contains(t, metrics, "| pebbledash_"+name+" ", "there is no metric %s", name)
			}
		}
	}
}

// TestEvidence checks that testdata/evidence.txt names an existing test for each bound, wait and probe of the manual.
func TestEvidence(t *testing.T) {
	var claimed, shown []string
	for _, table := range []struct{ page, title string }{
		{"docs/limits.md", "what"},
		{"docs/limits.md", "event"},
		{"docs/overload.md", "what"},
		{"docs/architecture.md", "event"},
		{"docs/http.md", "the member"},
	} {
		for _, row := range rowsOf(t, table.page, table.title) {
			claimed = append(claimed, table.page+": "+strings.TrimSpace(strings.Split(row, "|")[1]))
		}
	}
	tests, _ := sources(t)
	for line := range strings.Lines(readFile(t, "pkg/lint/testdata/evidence.txt")) {
		if strings.HasPrefix(line, "#") {
			continue
		}
		cells := strings.Split(strings.TrimSpace(line), " | ")
		require.Len(t, cells, 3, line)
		shown = append(shown, cells[0]+": "+cells[1])
		for name := range strings.FieldsSeq(cells[2]) {
			if !strings.Contains(tests, "func "+name+"(t *testing.T)") {
				t.Errorf("there is no test %s", name)
			}
		}
	}
	require.ElementsMatch(t, claimed, shown)
}
