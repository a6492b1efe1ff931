package lint

import (
	"encoding/json"
	"errors"
	"io"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

const module = "github.com/pebbledash/pebbledash"

// allowedImporters maps an external import path prefix to the folders of this module that may import it. The longest
// matching prefix applies. Test files are exempt.
var allowedImporters = map[string][]string{
	"go.etcd.io/raft/v3":                  {"storage/group"},
	"go.etcd.io/raft/v3/raftpb":           {"storage/group", "storage/member", "storage/raftlog", "storage/internal/logstore", "storage/internal/replica", "storage/internal/replication"},
	"github.com/cockroachdb/pebble":       {"storage/engine"},
	"github.com/minio/minio-go":           {"storage/backup/s3"},
	"filippo.io/age":                      {"storage/backup"},
	"go.etcd.io/bbolt":                    {"storage/snapshot"},
	"go.etcd.io/etcd/api/v3/etcdserverpb": {"gateway", "cmd/pebbledash/e2e", "cmd/pebbledash/internal", "benchmarks", "pkg/testing", "storage/etcddir", "storage/sim/etcdop"},
	"github.com/grpc-ecosystem":           {"gateway"},
	"github.com/gorilla/websocket":        {"gateway"},
	"go.opentelemetry.io":                 {"gateway", "cmd"},
	"k8s.io/apiserver":                    {"gateway/admission", "gateway/serving", "gateway/operators", "cmd/pebbledash/e2e", "cmd/pebbledash/internal/decrypt"},
	"k8s.io/component-base":               {"cmd", "gateway/serving"},
}

// layer maps each top-level folder to its level. A package must not import from a higher level.
var layer = map[string]int{"pkg": 0, "storage": 1, "gateway": 2, "cmd": 3, "benchmarks": 4}

// importOrder lists the storage packages from the highest layer to the lowest. A package must not import one that is
// listed before it.
var importOrder = []string{
	"storage/autocompact", "storage/convert", "storage/etcddir",
	"storage/inspect", "storage/member",
	"storage/internal/parttest",
	"storage/internal/export", "storage/internal/checksum", "storage/internal/retention", "storage/internal/compaction",
	"storage/internal/leasing", "storage/internal/tokenkeys", "storage/internal/formats", "storage/internal/membership",
	"storage/internal/leadership", "storage/internal/health", "storage/internal/replication",
	"storage/internal/link", "storage/internal/records", "storage/internal/guard", "storage/internal/replica",
	"storage/internal/logstore", "storage/internal/statedb", "storage/internal/node",
	"storage/internal/bootstrap", "storage/internal/startup",
	"storage/internal/peerapi", "storage/internal/datadir", "storage/internal/identity",
	"storage/peer", "storage/evaluate/codec", "storage/sequencer", "storage/group",
	"storage/evaluate", "storage/keyspace", "storage/revline", "storage/lease", "storage/history", "storage/auditlog", "storage/backup", "storage/route",
	"storage/snapshot", "storage/bolt", "storage/raftlog", "storage/mvcc", "storage/engine", "storage/headroom",
	"storage/auth", "storage/alarm",
}

// vagueNames lists package names that say nothing about the package's contents.
var vagueNames = []string{"util", "utils", "common", "helper", "helpers", "misc", "shared"}

type listedPackage struct {
	ImportPath string
	Name       string
	Imports    []string
}

// list returns every package of the module, even those that do not compile. Compile errors are left to the build.
func list(t *testing.T) []listedPackage {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), "go", "list", "-e", "-json=ImportPath,Name,Imports", "./...")
	cmd.Dir = "../.."
	out, err := cmd.Output()
	require.NoError(t, err)
	var all []listedPackage
	for dec := json.NewDecoder(strings.NewReader(string(out))); ; {
		var p listedPackage
		if err := dec.Decode(&p); errors.Is(err, io.EOF) {
			require.NotEmpty(t, all)
			return all
		} else if err != nil {
			t.Fatal(err)
		}
		all = append(all, p)
	}
}

func TestImportDirection(t *testing.T) {
	for _, p := range list(t) {
		from := strings.TrimPrefix(p.ImportPath, module+"/")
		for _, imp := range p.Imports {
			if msg := check(from, imp); msg != "" {
				t.Errorf("%s imports %s: %s", from, imp, msg)
			}
		}
	}
}

// TestCostlyImports keeps packages out of the program that would slow down its first build. Many packages of
// k8s.io/apiserver import them.
func TestCostlyImports(t *testing.T) {
	cmd := exec.CommandContext(t.Context(), "go", "list", "-deps", module+"/cmd/pebbledash")
	out, err := cmd.Output()
	require.NoError(t, err)
	deps := strings.Fields(string(out))
	require.Contains(t, deps, "k8s.io/apiserver/pkg/endpoints")
	for _, costly := range []string{"k8s.io/client-go/informers", "k8s.io/client-go/kubernetes/fake"} {
		require.False(t, slices.Contains(deps, costly), "the program imports %s", costly)
	}
}

func TestNames(t *testing.T) {
	for _, p := range list(t) {
		if slices.Contains(vagueNames, p.Name) {
			t.Errorf("%s: the package name %q does not describe its contents", p.ImportPath, p.Name)
		}
	}
}

func check(from, imp string) string {
	var longest string
	for prefix := range allowedImporters {
		if strings.HasPrefix(imp, prefix) && len(prefix) > len(longest) {
			longest = prefix
		}
	}
	if folders := allowedImporters[longest]; longest != "" && !within(from, folders) {
		return "only " + strings.Join(folders, ", ") + " may"
	}
	to, ours := strings.CutPrefix(imp, module+"/")
	if !ours {
		return ""
	}
	if _, known := layer[top(to)]; !known {
		return "the folder has no layer; add it to the table"
	}
	if top(from) != top(to) && layer[top(from)] <= layer[top(to)] {
		return "imports point from cmd to gateway to storage to pkg"
	}
	if from == "gateway/internal/call" && strings.HasPrefix(to, "gateway/internal/service/") {
		return "the services import gateway/internal/call, and it knows none of them"
	}
	if i, j := importRank(from), importRank(to); i >= 0 && j >= 0 && j < i {
		return "a package imports only those that come later in the path of a request"
	}
	return ""
}

func top(p string) string { s, _, _ := strings.Cut(p, "/"); return s }

func importRank(p string) int {
	return slices.IndexFunc(importOrder, func(r string) bool { return within(p, []string{r}) })
}

func within(p string, folders []string) bool {
	return slices.ContainsFunc(folders, func(f string) bool {
		return p == f || strings.HasPrefix(p, f+"/")
	})
}

func TestCheck(t *testing.T) {
	for _, c := range []struct {
		from, imp string
		ok        bool
	}{
		{"gateway", module + "/storage/mvcc", true},
		{"gateway", module + "/storage/member", true},
		{"cmd/pebbledash/app", module + "/gateway", true},
		{"gateway", module + "/cmd/pebbledash/app", false},
		{"gateway", module + "/internal/x", false},
		{"gateway/internal/call", module + "/gateway/internal/service/kvsvc", false},
		{"storage/mvcc", module + "/gateway", false},
		{"pkg/clock", module + "/storage/mvcc", false},
		{"storage/member", module + "/storage/group", true},
		{"storage/group", module + "/storage/member", false},
		{"storage/mvcc", module + "/storage/evaluate", false},
		{"storage/evaluate", module + "/storage/mvcc", true},
		{"storage/evaluate", module + "/storage/revline", true},
		{"storage/revline", module + "/storage/evaluate", false},
		{"storage/lease", module + "/storage/revline", false},
		{"storage/member", module + "/storage/peer", true},
		{"storage/peer", module + "/storage/member", false},
		{"storage/group", module + "/storage/peer", false},
		{"storage/sequencer", module + "/storage/group", true},
		{"storage/group", module + "/storage/sequencer", false},
		{"storage/evaluate/codec", module + "/storage/evaluate", true},
		{"storage/evaluate", module + "/storage/evaluate/codec", false},
		{"storage/keyspace", module + "/storage/route", true},
		{"storage/route", module + "/storage/keyspace", false},
		{"storage/evaluate", module + "/storage/keyspace", true},
		{"storage/mvcc", module + "/storage/keyspace", false},
		{"storage/member", "go.etcd.io/raft/v3/raftpb", true},
		{"storage/member", "go.etcd.io/raft/v3", false},
		{"storage/peer", "go.etcd.io/raft/v3/raftpb", false},
		{"storage/mvcc", "github.com/cockroachdb/pebble/v2", false},
		{"storage/engine", "github.com/cockroachdb/pebble/v2/vfs", true},
		{"gateway/router", "go.etcd.io/raft/v3", false},
		{"storage/mvcc", "go.etcd.io/etcd/api/v3/mvccpb", true},
		{"storage/mvcc", "go.etcd.io/etcd/api/v3/etcdserverpb", false},
		{"cmd/pebbledash/e2e", "k8s.io/apiserver/pkg/storage/testing", true},
		{"storage/member", "k8s.io/component-base/metrics", false},
		{"cmd/pebbledash/app/options", "k8s.io/component-base/cli/flag", true},
	} {
		if got := check(c.from, c.imp) == ""; got != c.ok {
			t.Errorf("check(%q, %q): allowed=%t, want %t", c.from, c.imp, got, c.ok)
		}
	}
}
