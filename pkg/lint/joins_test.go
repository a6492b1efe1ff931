package lint

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// writingName matches the names of functions that create, commit or move data. Closing, syncing and removing are cleanup.
var writingName = regexp.MustCompile(`^(?i:(maybe)?(commit|create|finish|install|makeDir|mkdir|move|record|rename|seal|write))([A-Z]|$)`)

// TestNoWriteAfterFailure checks the program's calls of errors.Join and cmp.Or. Go evaluates all their arguments, so a later
// one runs even if an earlier one has failed.
func TestNoWriteAfterFailure(t *testing.T) {
	program := []string{"storage", "gateway", "cmd/pebbledash/app", "cmd/pebbledash/internal"}
	for _, path := range goFiles(t) {
		if strings.HasSuffix(path, "_test.go") || !within(strings.TrimPrefix(path, root+"/"), program) {
			continue
		}
		fset := token.NewFileSet()
		file, err := parser.ParseFile(fset, path, nil, parser.SkipObjectResolution)
		require.NoError(t, err)
		for _, call := range lateWrites(file) {
			t.Errorf("%s: %s runs even after a failure; check the error first", fset.Position(call.Pos()), types.ExprString(call.Fun))
		}
	}
}

func lateWrites(code ast.Node) (found []*ast.CallExpr) {
	for n := range ast.Preorder(code) {
		join, ok := n.(*ast.CallExpr)
		if !ok || !slices.Contains([]string{"errors.Join", "cmp.Or"}, types.ExprString(join.Fun)) {
			continue
		}
		for i, arg := range join.Args {
			call, ok := arg.(*ast.CallExpr)
			if ok && i > 0 && writingName.MatchString(filepath.Ext("." + types.ExprString(call.Fun))[1:]) {
				found = append(found, call)
			}
		}
	}
	return found
}

func TestLateWrites(t *testing.T) {
	for code, want := range map[string]int{
		"errors.Join(err, b.Commit())":                  1,
		"cmp.Or(makeDir(a), os.MkdirAll(b), write(c))":  2,
		"errors.Join(write(f), f.Sync(), os.Remove(p))": 0,
	} {
		expr, err := parser.ParseExpr(code)
		require.NoError(t, err)
		require.Len(t, lateWrites(expr), want, code)
	}
}
