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

// pathInPage matches a package or a source file that a page names in backquotes.
var pathInPage = regexp.MustCompile("`((?:cmd|gateway|pkg|storage)/[\\w/-]+(?:\\.go|\\.txt)?)`")

// TestNamedPathsExist checks that the packages and files that the pages in docs/ name exist.
func TestNamedPathsExist(t *testing.T) {
	pages, err := filepath.Glob(filepath.Join(root, "docs/*.md"))
	require.NoError(t, err)
	named := 0
	for _, page := range pages {
		content, err := os.ReadFile(page)
		require.NoError(t, err)
		for _, path := range pathInPage.FindAllStringSubmatch(string(content), -1) {
			named++
			_, err := os.Stat(filepath.Join(root, path[1]))
			require.NoError(t, err, "docs/%s names %s", filepath.Base(page), path[1])
		}
	}
	require.Greater(t, named, 50)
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
