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

const root = "../.."

var (
	// linkInPage matches a Markdown link or image whose address has no scheme.
	linkInPage = regexp.MustCompile(`\]\(([^)\s:]+)\)`)
	// pageInText matches the path of a Markdown file, relative to the repository's root.
	pageInText = regexp.MustCompile(`(?:^|[\s(` + "`" + `"])((?:\.ci|benchmarks|cmd|docs|gateway|manifests|pkg|storage)/[\w./-]+\.md)\b`)
	codeBlock  = regexp.MustCompile("(?ms)^```.*?^```")
	heading    = regexp.MustCompile(`(?m)^#+ (.+)$`)
	notAnchor  = regexp.MustCompile(`[^\p{L}\p{N}_ -]`)
)

// isSkipped reports whether a folder holds generated files or test data, which are not checked.
func isSkipped(folder string) bool {
	return slices.Contains([]string{".git", "bin", "data", "dist", "node_modules", "testdata", "results"}, folder)
}

// TestLinks checks that every Markdown link leads to an existing file or heading, and that every
// page named in code or scripts exists.
func TestLinks(t *testing.T) {
	links := 0
	names := 0
	err := filepath.WalkDir(root, func(path string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if entry.IsDir() {
			if isSkipped(entry.Name()) {
				return filepath.SkipDir
			}
			return nil
		}
		switch filepath.Ext(path) {
		case ".md", ".go", ".sh", ".yaml", "":
		default:
			return nil
		}
		content, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		for _, name := range pageInText.FindAllSubmatch(content, -1) {
			names++
			if _, err := os.Stat(filepath.Join(root, string(name[1]))); err != nil {
				t.Errorf("%s names %s, which does not exist", path, name[1])
			}
		}
		if filepath.Ext(path) != ".md" {
			return nil
		}
		for _, link := range linkInPage.FindAllSubmatch(codeBlock.ReplaceAll(content, nil), -1) {
			links++
			if broken := linkProblem(path, string(link[1])); broken != "" {
				t.Errorf("%s: the link to %s is broken: %s", path, link[1], broken)
			}
		}
		return nil
	})
	require.NoError(t, err)
	require.Greater(t, links, 100)
	require.Greater(t, names, 10)
}

// linkProblem returns the reason why a link in a page is broken, or "".
func linkProblem(page, link string) string {
	file, anchor, _ := strings.Cut(link, "#")
	target := page
	if file != "" {
		target = filepath.Join(filepath.Dir(page), file)
	}
	if _, err := os.Stat(target); err != nil {
		return err.Error()
	}
	if anchor == "" {
		return ""
	}
	content, err := os.ReadFile(target)
	if err != nil {
		return err.Error()
	}
	for _, h := range heading.FindAllSubmatch(codeBlock.ReplaceAll(content, nil), -1) {
		if anchorOf(string(h[1])) == anchor {
			return ""
		}
	}
	return "there is no such heading"
}

// anchorOf returns the anchor that GitHub generates for a heading.
func anchorOf(text string) string {
	return strings.ReplaceAll(notAnchor.ReplaceAllString(strings.ToLower(text), ""), " ", "-")
}

// TestListedPackagesExist checks the packages and types that docs/packages.md invites other programs to import.
func TestListedPackagesExist(t *testing.T) {
	page, err := os.ReadFile(filepath.Join(root, "docs", "packages.md"))
	require.NoError(t, err)
	firstCells := regexp.MustCompile("(?m)^\\| `[^|]*").FindAllString(string(page), -1)
	require.NotEmpty(t, firstCells)
	for _, name := range regexp.MustCompile(`[\w/.]+`).FindAllString(strings.Join(firstCells, ""), -1) {
		require.NotContains(t, name, "internal")
		folder, typeName, isType := strings.Cut(name, ".")
		declaration := `(?m)^package `
		if isType {
			declaration = `(?m)^type ` + typeName + `\b`
		}
		files, err := filepath.Glob(filepath.Join(root, folder, "*.go"))
		require.NoError(t, err)
		isDeclared := slices.ContainsFunc(files, func(file string) bool {
			source, err := os.ReadFile(file)
			require.NoError(t, err)
			return regexp.MustCompile(declaration).Match(source)
		})
		require.True(t, isDeclared, "docs/packages.md lists %s, which does not exist", name)
	}
}
