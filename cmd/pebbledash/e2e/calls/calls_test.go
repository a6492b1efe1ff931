package calls

import (
	"bytes"
	"encoding/json"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

const (
	module = "github.com/pebbledash/pebbledash/"
	puts   = 20
)

// TestPut checks that a put makes the calls that docs/architecture.md lists, in that order. With -v it
// shows all functions of this module that a put enters.
func TestPut(t *testing.T) {
	if testing.Short() {
		t.Skip("builds an instrumented program")
	}
	root, err := filepath.Abs("../../../..")
	require.NoError(t, err)
	file := filepath.Join(t.TempDir(), "calls")
	member := server.Run(t, server.Config{Binary: build(t, root), Env: []string{"CALLS=" + file}})
	conn, err := grpc.NewClient(strings.TrimPrefix(member.Endpoint(), "http://"), grpc.WithTransportCredentials(insecure.NewCredentials()))
	require.NoError(t, err)
	defer func() { _ = conn.Close() }()
	put := func() {
		_, err := pb.NewKVClient(conn).Put(t.Context(), &pb.PutRequest{Key: []byte("/registry/configmaps/default/a"), Value: []byte("value")})
		require.NoError(t, err)
	}
	length := func() int64 {
		info, err := os.Stat(file)
		if err != nil {
			return 0
		}
		return info.Size()
	}
	rest := func(d time.Duration) { <-clock.Real{}.NewTimer(d).C() }

	put()
	require.NoError(t, member.Signal(syscall.SIGUSR2))
	for length() == 0 {
		put()
	}
	// Record the idle server for one second, so that its background work can be filtered out of the puts below.
	rest(100 * time.Millisecond)
	marks := []int64{length()}
	rest(time.Second)
	for range puts {
		marks = append(marks, length())
		put()
		rest(20 * time.Millisecond)
	}
	marks = append(marks, length())
	all, err := os.ReadFile(file)
	require.NoError(t, err)
	idle := map[string]bool{}
	for _, c := range parse(all[marks[0]:marks[1]]) {
		idle[c.stack] = true
	}
	var last []call
	entered := map[string]int{}
	for i := 1; i <= puts; i++ {
		last = slices.DeleteFunc(parse(all[marks[i]:marks[i+1]]), func(c call) bool { return idle[c.stack] })
		seen := map[string]bool{}
		for _, c := range last {
			seen[c.function] = true
		}
		for f := range seen {
			entered[f]++
		}
	}
	last = slices.DeleteFunc(last, func(c call) bool { return entered[c.function] < puts })
	t.Log(describe(last))
	checkPage(t, filepath.Join(root, "docs/architecture.md"), last)
}

// call records that a goroutine entered a function.
type call struct {
	goroutine, stack string
	// function is a name such as storage/group.Group.run.
	function string
	// depth is the number of callers on the stack that belong to this Go module.
	depth int
}

// funcNameNoise matches the parts of a function's name that denote closures, wrappers and pointer receivers.
var funcNameNoise = regexp.MustCompile(`\.func\d+|\.gowrap\d+|-range\d+|-fm|\.\d+|\[\.\.\.\]|[(*)]`)

func parse(lines []byte) (calls []call) {
	for line := range bytes.Lines(lines) {
		goroutine, stack, _ := strings.Cut(strings.TrimSpace(string(line)), " ")
		frames := strings.Fields(stack)
		calls = append(calls, call{
			goroutine: goroutine, stack: stack, depth: strings.Count(stack, module) - 1,
			function: funcNameNoise.ReplaceAllString(strings.TrimPrefix(frames[0], module), ""),
		})
	}
	return calls
}

// describe lists the calls of each goroutine. Its last line counts the functions, packages and types.
func describe(calls []call) string {
	var out strings.Builder
	functions := map[string]bool{}
	packages := map[string]bool{}
	types := map[string]bool{}
	for first, c := range calls {
		if slices.ContainsFunc(calls[:first], func(b call) bool { return b.goroutine == c.goroutine }) {
			continue
		}
		out.WriteString("\n")
		for _, c := range calls[first:] {
			if c.goroutine != calls[first].goroutine {
				continue
			}
			fmt.Fprintf(&out, "%s%s\n", strings.Repeat("  ", c.depth), c.function)
			folder, name := filepath.Split(c.function)
			parts := strings.Split(name, ".")
			functions[c.function] = true
			packages[folder+parts[0]] = true
			if len(parts) == 3 {
				types[folder+parts[0]+"."+parts[1]] = true
			}
		}
	}
	fmt.Fprintf(&out, "\n%d functions in %d packages, with methods of %d types\n", len(functions), len(packages), len(types))
	return out.String()
}

// step matches a row of the table in docs/architecture.md: a package and a function.
var step = regexp.MustCompile("(?m)^\\| \\d+ \\| `([a-z/]+)` \\| `([A-Za-z.]+)` \\|")

func checkPage(t *testing.T, path string, calls []call) {
	t.Helper()
	page, err := os.ReadFile(path)
	require.NoError(t, err)
	steps := step.FindAllSubmatch(page, -1)
	require.Greater(t, len(steps), 10)
	for _, s := range steps {
		name := string(s[1]) + "." + string(s[2])
		i := slices.IndexFunc(calls, func(c call) bool { return c.function == name })
		require.GreaterOrEqual(t, i, 0, "a put does not call %s, or not after the steps before it", name)
		calls = calls[i+1:]
	}
}

// build builds the program with every function instrumented to record its calls. It returns the path of the binary.
func build(t *testing.T, root string) string {
	t.Helper()
	dir := t.TempDir()
	replace := map[string]string{filepath.Join(root, "pkg/recorder/recorder.go"): filepath.Join(root, "cmd/pebbledash/e2e/calls/testdata/recorder.go")}
	list := run(t, root, "go", "list", "-deps", "-f", `{{$d := .}}{{range .GoFiles}}{{$d.ImportPath}} {{$d.Dir}}/{{.}}{{"\n"}}{{end}}`, "./cmd/pebbledash")
	for line := range strings.Lines(list) {
		pkg, path, _ := strings.Cut(strings.TrimSpace(line), " ")
		if !strings.HasPrefix(pkg, module) {
			continue
		}
		to := filepath.Join(dir, fmt.Sprintf("%d.go", len(replace)))
		require.NoError(t, os.WriteFile(to, instrument(t, path), 0o600))
		replace[path] = to
	}
	overlay, err := json.Marshal(map[string]any{"Replace": replace})
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(filepath.Join(dir, "overlay.json"), overlay, 0o600))
	binary := filepath.Join(dir, "pebbledash")
	run(t, root, "go", "build", "-overlay", filepath.Join(dir, "overlay.json"), "-o", binary, "./cmd/pebbledash")
	return binary
}

func run(t *testing.T, dir, name string, args ...string) string {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), name, args...)
	cmd.Dir = dir
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	require.NoError(t, err, "%s", &stderr)
	return string(out)
}

// instrument returns the source of the file at path, with a call of the recorder inserted at the start of each
// function.
func instrument(t *testing.T, path string) []byte {
	t.Helper()
	src, err := os.ReadFile(path)
	require.NoError(t, err)
	set := token.NewFileSet()
	file, err := parser.ParseFile(set, path, src, parser.SkipObjectResolution)
	require.NoError(t, err)
	insert := func(at token.Pos, text string) { src = slices.Insert(src, set.Position(at).Offset, []byte(text)...) }
	found := false
	for _, d := range slices.Backward(file.Decls) {
		if f, ok := d.(*ast.FuncDecl); ok && f.Body != nil {
			insert(f.Body.Lbrace+1, " recorder_.Enter(); ")
			found = true
		}
	}
	if found {
		insert(file.Name.End(), `; import recorder_ "`+module+`pkg/recorder"`)
	}
	return src
}
