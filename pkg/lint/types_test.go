package lint

import (
	"go/ast"
	"go/doc"
	"go/parser"
	"go/token"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// A type with at least manyMethods methods must be declared in a file of its name.
const manyMethods = 10

// TestTypesAreInTheirFiles checks the rules of STYLE.md for the file that declares a type.
func TestTypesAreInTheirFiles(t *testing.T) {
	fset := token.NewFileSet()
	packages := map[string][]*ast.File{}
	// stems holds the folder and the stem of each source file.
	stems := map[[2]string]bool{}
	for _, path := range goFiles(t) {
		if strings.HasSuffix(path, "_test.go") {
			continue
		}
		file, err := parser.ParseFile(fset, path, nil, parser.ParseComments|parser.SkipObjectResolution)
		require.NoError(t, err)
		if dir := filepath.Dir(path); !ast.IsGenerated(file) {
			packages[dir] = append(packages[dir], file)
			stems[[2]string{dir, stemOf(path)}] = true
		}
	}
	for dir, files := range packages {
		p, err := doc.NewFromFiles(fset, files, dir, doc.AllDecls)
		require.NoError(t, err)
		for _, typ := range p.Types {
			path := fset.Position(typ.Decl.Pos()).Filename
			name := strings.ToLower(typ.Name)
			stem := stemOf(path)
			methods := 0
			for _, m := range typ.Methods {
				if m.Level == 0 { // Do not count the methods of embedded types.
					methods++
				}
			}
			switch {
			case stem != name && stems[[2]string{dir, name}]:
				t.Errorf("%s: move %s to the file that has its name", path, typ.Name)
			case methods >= manyMethods && stem != p.Name && !strings.Contains(stem, name) && !strings.Contains(name, stem):
				t.Errorf("%s: %s has %d methods; declare it in a file of its name", path, typ.Name, methods)
			}
		}
	}
}

// stemOf returns a file's name without its extension and underscores.
func stemOf(path string) string {
	return strings.ReplaceAll(strings.TrimSuffix(filepath.Base(path), ".go"), "_", "")
}
