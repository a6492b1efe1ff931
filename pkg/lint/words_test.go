package lint

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// forbiddenPhrases lists the wording that STYLE.md bans from comments and texts. Each pattern is matched against one
// sentence at a time. Questions are exempt.
var forbiddenPhrases = []struct {
	pattern *regexp.Regexp
	advice  string
}{
	{regexp.MustCompile(`^(Who|Whoever|What) [a-z]|[:;] (who|whoever) `), "name the subject"},
	{regexp.MustCompile(`\b(for|is|are) (who|whoever|what) `), "name the thing or the caller"},
	{regexp.MustCompile(`\bsays whether\b`), `write "reports whether"`},
	{regexp.MustCompile(`\bmay not\b`), `write "must not" or "might not"`},
}

// allowedIdioms matches the exceptions to forbiddenPhrases, such as "which is what etcd does" and "waits for what".
var allowedIdioms = regexp.MustCompile(`(?i)\b((that|this|which) is|(wait|look|ask)(s|ed|ing)? for) what\b|\bmay or may not\b`)

// shortTitle matches a string such as "What changed": up to four words, without punctuation.
var shortTitle = regexp.MustCompile(`^(Who|What)( [a-z-]+){1,3} ?$`)

// sentencePattern matches one sentence. A sentence ends with its paragraph, or with a full stop or question mark
// followed by white space.
var sentencePattern = regexp.MustCompile(`(?s)\S.*?(?:[.?](?:\s|$)|\n\s*\n|$)`)

// TestWords checks the comments and string literals of all Go files.
func TestWords(t *testing.T) {
	for _, path := range goFiles(t) {
		if path == filepath.Join(root, "pkg/lint/words_test.go") {
			continue // This file quotes the forbidden phrases.
		}
		for _, problem := range checkWords(t, path, nil) {
			t.Error(strings.TrimPrefix(problem, root+"/"))
		}
	}
}

// TestPackageDocs checks that every package has its comment in a doc.go.
func TestPackageDocs(t *testing.T) {
	checked := map[string]bool{}
	for _, path := range goFiles(t) {
		dir := filepath.Dir(path)
		// hollow-nodes is not a package: build.sh compiles its only file in another module.
		if checked[dir] || filepath.Base(dir) == "hollow-nodes" {
			continue
		}
		checked[dir] = true
		doc := filepath.Join(dir, "doc.go")
		file, err := parser.ParseFile(token.NewFileSet(), doc, nil, parser.PackageClauseOnly|parser.ParseComments)
		if err != nil || file.Doc == nil {
			t.Errorf("%s needs a doc.go with the package's comment", strings.TrimPrefix(dir, root+"/"))
		}
	}
}

// goFiles returns the Go files of all modules.
func goFiles(t *testing.T) []string {
	t.Helper()
	var paths []string
	require.NoError(t, filepath.WalkDir(root, func(path string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case entry.IsDir() && isSkipped(entry.Name()):
			return filepath.SkipDir
		case filepath.Ext(path) == ".go":
			paths = append(paths, path)
		}
		return nil
	}))
	require.NotEmpty(t, paths)
	return paths
}

// checkWords returns the problems in a file. src is as in parser.ParseFile.
func checkWords(t *testing.T, path string, src any) (problems []string) {
	t.Helper()
	files := token.NewFileSet()
	file, err := parser.ParseFile(files, path, src, parser.ParseComments|parser.SkipObjectResolution)
	require.NoError(t, err)
	if ast.IsGenerated(file) {
		return nil
	}
	report := func(at ast.Node, problem string) {
		problems = append(problems, files.Position(at.Pos()).String()+": "+problem)
	}
	check := func(at ast.Node, text string) {
		for _, s := range sentencePattern.FindAllString(text, -1) {
			s = strings.Join(strings.Fields(s), " ")
			for _, p := range forbiddenPhrases {
				if !strings.HasSuffix(s, "?") && p.pattern.MatchString(allowedIdioms.ReplaceAllString(s, "")) {
					report(at, p.advice+": "+s)
				}
			}
		}
	}
	// Record the declared name that begins each doc comment, so that the name is not checked as prose.
	names := map[*ast.CommentGroup]string{}
	ast.Inspect(file, func(node ast.Node) bool {
		switch node := node.(type) {
		case *ast.FuncDecl:
			names[node.Doc] = node.Name.Name
		case *ast.Field:
			if len(node.Names) > 0 {
				names[node.Doc] = node.Names[0].Name
			}
		case *ast.BasicLit:
			if text, err := strconv.Unquote(node.Value); err == nil && !shortTitle.MatchString(text) {
				check(node, text)
			}
		case *ast.CallExpr:
			if logsErrKey(node) {
				report(node, `the log key for errors is "error", not "err"`)
			}
		}
		return true
	})
	for _, comment := range file.Comments {
		check(comment, strings.TrimPrefix(comment.Text(), names[comment]))
	}
	return problems
}

var logMethod = regexp.MustCompile(`^(Any|String|With|Log|(Debug|Info|Warn|Error)(Context)?)$`)

// logsErrKey reports whether call looks like a slog call that uses the key "err".
func logsErrKey(call *ast.CallExpr) bool {
	method, ok := call.Fun.(*ast.SelectorExpr)
	if !ok || !logMethod.MatchString(method.Sel.Name) {
		return false
	}
	for i, arg := range call.Args {
		if key, ok := arg.(*ast.BasicLit); ok && key.Value == `"err"` && i+1 < len(call.Args) {
			return true
		}
	}
	return false
}

func TestCheckWords(t *testing.T) {
	for src, refused := range map[string]bool{
		"// Who finds no seat waits.":                               true,
		"// It is kept. What was kept may come again.":              true,
		"// A heading\n//\n// Whoever asked has had nothing done.":  true,
		"// It is slow: who asks waits.":                            true,
		"// Later is Wait for\n// who is told.":                     true,
		"// body is what has come.":                                 true,
		"// full says\n// whether it is.":                           true,
		"// It may not run.":                                        true,
		"// It may or may not run.":                                 false,
		"// Why? Who asks waits.":                                   true,
		`const help = "Who has a certificate is its user."`:         true,
		`func f() { log.Warn("failed", "err", err) }`:               true,
		`func f() { log.Warn("failed", slog.Any("err", err)) }`:     true,
		`func f() { log.Warn("failed", "error", err) }`:             false,
		`func f() { d.HasArg("err"); flags.Set("err", "") }`:        false,
		"// It is 2 GiB, which is what clients accept.":             false,
		"// That is what etcd does. It waits for what follows.":     false,
		`const title = "Who writes"`:                                false,
		"// Who owns the key?":                                      false,
		"// What happens if the\n// disk is full?":                  false,
		"// A user who has a certificate sees what it allows.":      false,
		"// The sequencer evaluates, whoever leads the group.":      false,
		"// full reports whether it is. Whatever it is, it stays.":  false,
		"type T struct {\n// Who names the user.\nWho string\n}":    false,
		`var columns = []string{"Who", "What"}`:                     false,
		"// Code generated by x. DO NOT EDIT.\n\n// Who asks waits": false,
	} {
		file := "package p\n\n" + src
		if strings.HasPrefix(src, "// Code generated") {
			file = src + "\npackage p"
		}
		problems := checkWords(t, "p.go", file)
		require.Equal(t, refused, len(problems) > 0, "%s: %v", src, problems)
	}
}
