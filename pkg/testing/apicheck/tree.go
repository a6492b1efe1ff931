package main

import (
	"archive/zip"
	"bytes"
	"fmt"
	"go/ast"
	"go/build"
	"go/importer"
	"go/parser"
	"go/token"
	"go/types"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path"
	"strings"
)

const module = "github.com/pebbledash/pebbledash/"

// tree is the source of one version of the module.
type tree struct {
	files fs.FS
	// libraries imports the packages of other modules.
	libraries types.Importer
	// packages has the packages that were loaded so far, by their folders.
	packages map[string]*types.Package
}

func newTree(files fs.FS, libraries types.Importer) *tree {
	return &tree{files: files, libraries: libraries, packages: map[string]*types.Package{}}
}

// Import implements types.Importer.
func (t *tree) Import(importPath string) (*types.Package, error) {
	if dir, ok := strings.CutPrefix(importPath, module); ok {
		return t.load(dir)
	}
	return t.libraries.Import(importPath)
}

// load type-checks the declarations in a folder. The package has no name if the folder has no source apart from tests.
func (t *tree) load(dir string) (*types.Package, error) {
	if pkg := t.packages[dir]; pkg != nil {
		return pkg, nil
	}
	positions := token.NewFileSet()
	files, err := t.parse(positions, dir)
	if err != nil {
		return nil, err
	}
	// A release can import a library that is gone today. Such an error matters only if it leaves an invalid type in the
	// API, and then the comparison fails.
	config := types.Config{Importer: t, IgnoreFuncBodies: true, Error: func(error) {}}
	pkg, _ := config.Check(module+dir, positions, files, nil)
	t.packages[dir] = pkg
	return pkg, nil
}

// parse returns the files in a folder that this platform would compile.
func (t *tree) parse(positions *token.FileSet, dir string) ([]*ast.File, error) {
	platform := build.Default
	platform.OpenFile = func(name string) (io.ReadCloser, error) { return t.files.Open(name) }
	entries, err := fs.ReadDir(t.files, dir)
	if err != nil {
		return nil, err
	}
	var files []*ast.File
	for _, entry := range entries {
		if path.Ext(entry.Name()) != ".go" || strings.HasSuffix(entry.Name(), "_test.go") {
			continue
		}
		isCompiled, err := platform.MatchFile(dir, entry.Name())
		if err != nil {
			return nil, err
		}
		if !isCompiled {
			continue
		}
		name := path.Join(dir, entry.Name())
		source, err := fs.ReadFile(t.files, name)
		if err != nil {
			return nil, err
		}
		file, err := parser.ParseFile(positions, name, source, parser.SkipObjectResolution)
		if err != nil {
			return nil, err
		}
		files = append(files, file)
	}
	return files, nil
}

// exported returns the objects that other modules can name, by names such as "storage/mvcc.Store". It covers the given
// folders and those below them, without programs and tests.
func (t *tree) exported(roots []string) (map[string]types.Object, error) {
	objects := map[string]types.Object{}
	visit := func(dir string, entry fs.DirEntry, err error) error {
		if err != nil || !entry.IsDir() {
			return err
		}
		switch entry.Name() {
		case "internal", "testdata", "e2e":
			return fs.SkipDir
		}
		pkg, err := t.load(dir)
		if err != nil || pkg.Name() == "main" {
			return err
		}
		for _, name := range pkg.Scope().Names() {
			if token.IsExported(name) {
				objects[dir+"."+name] = pkg.Scope().Lookup(name)
			}
		}
		return nil
	}
	for _, root := range roots {
		if err := fs.WalkDir(t.files, root, visit); err != nil {
			return nil, err
		}
	}
	return objects, nil
}

// filesAt returns the files of a commit.
func filesAt(commit string) (fs.FS, error) {
	archive, err := output("git", "archive", "--format=zip", "-0", commit, "cmd", "gateway", "pkg", "storage")
	if err != nil {
		return nil, fmt.Errorf("%w; the check needs the whole history (git fetch --unshallow)", err)
	}
	return zip.NewReader(bytes.NewReader(archive), int64(len(archive)))
}

// compiledLibraries returns an importer of all packages that the given ones depend on. They come from Go's cache.
func compiledLibraries(patterns ...string) (types.Importer, error) {
	list, err := output("go", append([]string{"list", "-deps", "-export", "-f={{.ImportPath}} {{.Export}}"}, patterns...)...)
	if err != nil {
		return nil, err
	}
	files := map[string]string{}
	for line := range strings.Lines(string(list)) {
		importPath, file, _ := strings.Cut(strings.TrimSpace(line), " ")
		files[importPath] = file
	}
	open := func(importPath string) (io.ReadCloser, error) { return os.Open(files[importPath]) }
	return importer.ForCompiler(token.NewFileSet(), "gc", open), nil
}

func output(program string, args ...string) ([]byte, error) {
	command := exec.Command(program, args...)
	command.Stderr = os.Stderr
	out, err := command.Output()
	if err != nil {
		return nil, fmt.Errorf("%s: %w", command, err)
	}
	return out, nil
}
