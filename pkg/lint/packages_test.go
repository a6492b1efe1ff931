package lint

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// TestPackagesAreDescribed checks that each package has a row in docs/architecture.md.
func TestPackagesAreDescribed(t *testing.T) {
	page, err := os.ReadFile(filepath.Join(root, "docs/architecture.md"))
	require.NoError(t, err)
	for _, p := range list(t) {
		dir := strings.TrimPrefix(p.ImportPath, module+"/")
		// benchmarks/ and cmd/pebbledash/e2e/ list their packages in their own tables. storage/ itself has no code.
		if within(dir, []string{"benchmarks", "cmd/pebbledash/e2e"}) || dir == "storage" {
			continue
		}
		if !strings.Contains(string(page), "`"+dir+"`") {
			t.Errorf("docs/architecture.md does not list %s", dir)
		}
	}
}

// A package with at least manyFiles source files must describe its files in doc.go.
const manyFiles = 10

// TestFilesAreDescribed checks that the doc.go of a large package names each source file, directly or by a pattern.
func TestFilesAreDescribed(t *testing.T) {
	sources := map[string][]string{}
	for _, path := range goFiles(t) {
		dir, name := filepath.Split(path)
		if name != "doc.go" && !strings.HasSuffix(name, "_test.go") {
			sources[dir] = append(sources[dir], name)
		}
	}
	fileName := regexp.MustCompile(`[\w*/.]+\.go\b`)
	for dir, names := range sources {
		if len(names) < manyFiles {
			continue
		}
		doc, err := os.ReadFile(dir + "doc.go")
		require.NoError(t, err)
		for _, pattern := range fileName.FindAllString(string(doc), -1) {
			if strings.Contains(pattern, "/") {
				continue // a file of another package
			}
			found, err := filepath.Glob(dir + pattern)
			require.NoError(t, err)
			assert.NotEmpty(t, found, "%sdoc.go names %s, which does not exist", dir, pattern)
			names = slices.DeleteFunc(names, func(name string) bool { return slices.Contains(found, dir+name) })
		}
		assert.Empty(t, names, "%sdoc.go does not name these files", dir)
	}
}
