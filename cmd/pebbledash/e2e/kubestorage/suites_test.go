package kubestorage

import (
	"go/ast"
	"go/parser"
	"go/token"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

const suitesPackage = "k8s.io/apiserver/pkg/storage/testing"

// skipReasonCached is the skip message for the suites that use a failing transformer. These suites are skipped when
// the watch cache is in use.
const skipReasonCached = "the cache answers from objects it has read before, so it does not see the transformer fail; upstream does not run it either"

// skippedSuites gives the reason for each suite that is not run, by test file and then by suite name.
var skippedSuites = map[string]map[string]string{
	"etcd3_test.go": {
		"RunTestOptionalWatchBookmarksWithCorrectResourceVersion": "bookmarks while objects are written are the cache's; upstream runs it there only",
	},
	"cacher_test.go": {
		"RunTestListInconsistentContinuation":   "expects the pages of the store; the cache gives the list whole; upstream does not run it either (kubernetes issue 109831)",
		"RunOptionalTestProgressNotify":         "the cache sends bookmarks at times of its own instead; upstream does not run it either",
		"RunTestTransformationFailure":          skipReasonCached,
		"RunTestWatchError":                     skipReasonCached,
		"RunTestGetListWithErrorAggregation":    skipReasonCached,
		"RunTestGetListWithoutErrorAggregation": skipReasonCached,
		"RunTestWatchWithUnsafeDelete":          skipReasonCached,
		"RunWatchErrorIsBlockingFurtherEvents":  skipReasonCached,
		"RunTestWatchWithoutPrevKVReverseError": "tests an option of the store below the cache; upstream does not run it either",
		"RunTestWatchResync":                    "steps the cache's clock between sleeps, and tests the cache rather than the store",
	},
}

// TestEverySuiteIsRunOrSkipped checks that every test suite that Kubernetes exports is either listed in skippedSuites,
// or is run against both the etcd3 store and the watch cache. This catches new suites in k8s.io/apiserver.
func TestEverySuiteIsRunOrSkipped(t *testing.T) {
	suites := exportedSuites(t)
	t.Logf("%d suites", len(suites))
	require.Greater(t, len(suites), 50)
	for file, exceptions := range skippedSuites {
		t.Run(file, func(t *testing.T) {
			called := suitesCalled(t, parse(t, file))
			for name, reason := range exceptions {
				require.Contains(t, suites, name, "notRun names a suite that does not exist")
				require.NotContains(t, called, name, "it is run, so notRun should not name it")
				require.NotEmpty(t, reason)
			}
			for _, name := range slices.Sorted(maps.Keys(suites)) {
				if !called[name] && exceptions[name] == "" {
					t.Errorf("%s.%s is neither run in %s nor listed in notRun", suitesPackage, name, file)
				}
			}
			for name := range called {
				require.Contains(t, suites, name)
			}
		})
	}
}

// The README of the end-to-end tests names every suite that is skipped.
func TestReadmeListsSkippedSuites(t *testing.T) {
	readme, err := os.ReadFile("../README.md")
	require.NoError(t, err)
	page := strings.Join(strings.Fields(string(readme)), " ")
	for _, exceptions := range skippedSuites {
		for name, reason := range exceptions {
			require.Contains(t, page, "`"+name+"`")
			require.Contains(t, page, "| "+reason+" |")
		}
	}
}

// exportedSuites reads the names of the suites from the package's source.
func exportedSuites(t *testing.T) map[string]bool {
	t.Helper()
	out, err := exec.CommandContext(t.Context(), "go", "list", "-f", "{{.Dir}}", suitesPackage).Output()
	require.NoError(t, err)
	files, err := filepath.Glob(filepath.Join(strings.TrimSpace(string(out)), "*.go"))
	require.NoError(t, err)
	suites := map[string]bool{}
	for _, file := range files {
		if strings.HasSuffix(file, "_test.go") {
			continue
		}
		for _, decl := range parse(t, file).Decls {
			f, ok := decl.(*ast.FuncDecl)
			if ok && f.Recv == nil && strings.HasPrefix(f.Name.Name, "Run") && takesTest(f) {
				suites[f.Name.Name] = true
			}
		}
	}
	return suites
}

// takesTest reports whether a function has a parameter of type *testing.T or testing.TB. This excludes benchmarks.
func takesTest(f *ast.FuncDecl) bool {
	return slices.ContainsFunc(f.Type.Params.List, func(p *ast.Field) bool {
		typ := p.Type
		if star, ok := typ.(*ast.StarExpr); ok {
			typ = star.X
		}
		sel, ok := typ.(*ast.SelectorExpr)
		if !ok {
			return false
		}
		pkg, ok := sel.X.(*ast.Ident)
		return ok && pkg.Name == "testing" && (sel.Sel.Name == "T" || sel.Sel.Name == "TB")
	})
}

// suitesCalled finds the calls of storagetesting.Run... in our code.
func suitesCalled(t *testing.T, parsed ast.Node) map[string]bool {
	t.Helper()
	called := map[string]bool{}
	ast.Inspect(parsed, func(n ast.Node) bool {
		call, ok := n.(*ast.CallExpr)
		if !ok {
			return true
		}
		if sel, ok := call.Fun.(*ast.SelectorExpr); ok && strings.HasPrefix(sel.Sel.Name, "Run") {
			if pkg, ok := sel.X.(*ast.Ident); ok && pkg.Name == "storagetesting" {
				called[sel.Sel.Name] = true
			}
		}
		return true
	})
	require.NotEmpty(t, called)
	return called
}

func parse(t *testing.T, file string) *ast.File {
	t.Helper()
	parsed, err := parser.ParseFile(token.NewFileSet(), file, nil, parser.SkipObjectResolution)
	require.NoError(t, err)
	return parsed
}
