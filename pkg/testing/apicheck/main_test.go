package main

import (
	"go/types"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/stretchr/testify/require"
)

// noLibraries is an importer that knows no package.
type noLibraries struct{}

func (noLibraries) Import(string) (*types.Package, error) { return nil, os.ErrNotExist }

// apiOf returns the API of a package p. After a "|", the source goes on with that of p/internal/q, which p imports.
func apiOf(t *testing.T, source string) map[string]types.Object {
	t.Helper()
	public, internal, _ := strings.Cut(source, "|")
	objects, err := newTree(fstest.MapFS{
		"p/p.go":            {Data: []byte(`package p; import "` + module + `p/internal/q"; ` + public)},
		"p/internal/q/q.go": {Data: []byte("package q; " + internal)},
	}, noLibraries{}).exported([]string{"p"})
	require.NoError(t, err)
	return objects
}

func TestCompare(t *testing.T) {
	for _, c := range []struct{ name, old, today, changed string }{
		{"additions", "type T struct{ A int }", "type T struct{ A, B int }; func (T) M() {}; var V int", ""},
		{"removal", "func F() {}; var V int", "var V int", "p.F"},
		{"renamed parameter", "func F(a any, b ...byte) {}", "func F(c interface{}, d ...uint8) {}", ""},
		{"other parameter", "func F(...int) {}", "func F([]int) {}", "p.F"},
		{"other own type", "type A int; type B int; var V A", "type A int; type B int; var V B", "p.V"},
		{"other value", "const C = 1", "const C = 2", "p.C"},
		{"other constraint", "func F[T any](T) {}", "func F[T comparable](T) {}", "p.F"},
		{"not comparable", "type T struct{}", "type T struct{ a []int }", "p.T"},
		{"pointer receiver", "type T int; func (T) M() {}", "type T int; func (*T) M() {}", "p.T.M"},
		{"field is promoted", "type T struct{ A int }", "type T struct{ e }; type e struct{ A int }", "p.T.A"},
		{"promoted field is removed", "type T struct{ *e }; type e struct{ *T; A int }", "type T struct{ *e }; type e struct{ *T }", "p.T.A"},
		{"move behind an alias", "type T struct{ A *T }; func F(T) {}", "type T = q.U; func F(q.U) {} | type U struct{ A *U }", ""},
		{"removal behind an alias", "type T = q.T | type T struct{ A int }", "type T = q.T | type T struct{}", "p.T.A"},
		{"interface grows", "type I = q.I | type I interface{ A() }", "type I = q.I | type I interface{ A(); B() }", "p.I.B"},
		{"interface is closed", "type I interface{ A() }", "type I interface{ A(); b() }", "p.I"},
		{"closed interface grows", "type I interface{ a() }", "type I interface{ a(); B() }", ""},
		{"internal package", "| func F() {}", "", ""},
		{"unknown library", `import "gone"; var V gone.T`, `import "gone"; var V gone.T`, "p.V"},
	} {
		t.Run(c.name, func(t *testing.T) {
			changes := compare(apiOf(t, c.old), apiOf(t, c.today))
			require.Equal(t, c.changed, strings.Join(slices.Sorted(maps.Keys(changes)), " "), changes)
		})
	}
}

func TestCheck(t *testing.T) {
	history := []release{
		{"first", apiOf(t, "var A, Early int")},
		{firstStable, apiOf(t, "var A, B int")},
		{"last", apiOf(t, "var A int")},
	}
	for _, c := range []struct{ today, exceptions, printed string }{
		{"var A, B int", "", ""},
		{"var A int", "", "p.B a36191b: removed\n"},
		{"var A int", "# A reason.\np.B a36191b\n", ""},
		{"var B int", "p.A a36191b last", "p.A first: removed\n"},
		{"var A, B int", "p.B last", "p.B last: needs no exception\n"},
	} {
		var out strings.Builder
		err := check(&out, history, apiOf(t, c.today), parseExceptions(c.exceptions))
		require.Equal(t, c.printed, out.String())
		require.Equal(t, c.printed != "", err != nil)
	}
}

func TestListedPackagesAreChecked(t *testing.T) {
	page, err := os.ReadFile("../../../docs/packages.md")
	require.NoError(t, err)
	rows := regexp.MustCompile("(?m)^\\| `[^|]*").FindAllString(string(page), -1)
	require.NotEmpty(t, rows)
	for _, name := range regexp.MustCompile(`[\w/.]+`).FindAllString(strings.Join(rows, ""), -1) {
		require.Regexp(t, "^("+strings.Join(roots, "|")+`)\b`, name)
	}
}
