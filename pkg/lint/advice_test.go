package lint

import (
	"go/ast"
	"go/parser"
	"go/token"
	"maps"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

var (
	// deletionAdvice matches advice that cannot be taken back. A member never knows that nobody needs its files.
	deletionAdvice = regexp.MustCompile(`\b(delete|empty|wipe) (its|the|this|that one's|their) (data )?director|directory can be deleted`)
	// harshAdvice matches advice that gives up a member's data, or the writes since a backup.
	harshAdvice = regexp.MustCompile(`\bmove [^;:]*\baway|(with|add|use) (--force-new-cluster|the flag on another)|salvage --in-place[ /]+(--force|$)|` +
		`restore (a backup|all members)|new --initial-cluster-token`)
)

// TestAdvice checks the texts of the server and its commands. None advises to delete a data directory, and every file that
// advises a harsh step has a line in testdata/advice.txt, which says what was checked before.
func TestAdvice(t *testing.T) {
	table, err := os.ReadFile("testdata/advice.txt")
	require.NoError(t, err)
	var listed []string
	for line := range strings.Lines(string(table)) {
		if path, _, isRow := strings.Cut(line, ": "); isRow && !strings.HasPrefix(line, "#") {
			listed = append(listed, path)
		}
	}
	found := map[string]bool{}
	for _, path := range goFiles(t) {
		name := strings.TrimPrefix(path, root+"/")
		isProgram := strings.HasPrefix(name, "storage/") || strings.HasPrefix(name, "gateway/") || strings.HasPrefix(name, "cmd/")
		if !isProgram || strings.HasSuffix(name, "_test.go") {
			continue
		}
		for _, text := range textsOf(t, path) {
			if deletionAdvice.MatchString(text) {
				t.Errorf("%s: advise to move the directory away instead: %s", name, text)
			}
			if harshAdvice.MatchString(text) {
				found[name] = true
			}
		}
	}
	require.ElementsMatch(t, slices.Collect(maps.Keys(found)), listed)
}

// textsOf returns the string literals of a handwritten file. Literals that are added up count as one.
func textsOf(t *testing.T, path string) (texts []string) {
	t.Helper()
	file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.ParseComments|parser.SkipObjectResolution)
	require.NoError(t, err)
	if ast.IsGenerated(file) {
		return nil
	}
	ast.Inspect(file, func(node ast.Node) bool {
		if expr, ok := node.(ast.Expr); ok && textOf(expr) != "" {
			texts = append(texts, textOf(expr))
		}
		return true
	})
	return texts
}

func textOf(expr ast.Expr) string {
	switch expr := expr.(type) {
	case *ast.BasicLit:
		text, _ := strconv.Unquote(expr.Value) // A number has no text.
		return text
	case *ast.BinaryExpr:
		return textOf(expr.X) + textOf(expr.Y)
	}
	return ""
}
