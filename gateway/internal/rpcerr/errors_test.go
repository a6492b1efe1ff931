package rpcerr

import (
	"context"
	"errors"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// untranslatedErrors lists the sentinel errors of the storage packages that need no translation, with the reason for
// each.
var untranslatedErrors = map[string]string{
	"snapshot.ErrDamaged":           "only a restore returns it, and no server runs then",
	"etcddir.ErrNoLog":              "only a conversion or a restore reads etcd's files",
	"engine.ErrBadNote":             "only a start reads notes",
	"engine.ErrNotFound":            "mvcc turns it into an absent key",
	"engine.ErrStillOpen":           "the member logs it at its start, and runs without the history",
	"evaluate.ErrMultiGroup":        "the member then runs the request over several groups",
	"evaluate.ErrDrain":             "the group then waits",
	"evaluate.ErrRecordsChanged":    "the caller checks or writes again",
	"group.ErrNoReplica":            "--force-new-cluster fails with it",
	"member.ErrLocked":              "only opening the member returns it",
	"member.ErrReplaced":            "it stops the member",
	"member.ErrNoPeers":             "only opening the member returns it",
	"member.ErrRestart":             "only opening or closing the member returns it",
	"startup.ErrLastCopy":           "only a member under repair gets it",
	"startup.ErrHadData":            "only a founder that waits logs it",
	"datadir.ErrUnknownLog":         "only commands read the log of a stopped member",
	"membership.ErrNoHealthyQuorum": "only a member under repair gets it",
	"peerapi.ErrUnderRepair":        "it ends a connection before any call",
	"peerapi.ErrUnknownMethod":      "it is another member's fault, and needs no code",
	"member.ErrRepeated":            "only commands restore a member, without a server",
	"peer.ErrCertificate":           "only anonymous calls between members return it",
	"member.ErrTooManyPurges":       "the Purge service gives it a code",
	"member.ErrPurgeWhileCopying":   "the Purge service gives it a code",
	"peer.ErrOldRelease":            "it ends a connection before any call",
	"member.ErrCannotPermit":        "the service for repairs gives it a code",
	"membership.ErrCannotPermit":    "it is member.ErrCannotPermit",
	"raftlog.ErrBusy":               "the member tries to erase again",
	"mvcc.ErrCountBusy":             "the member counts again",
	"mvcc.ErrPartlyApplied":         "only commands verify a store, without a server",
	"mvcc.ErrBulkDiffers":           "the member logs it",
	"mvcc.ErrTombstonesPending":     "the member writes them and reads again",
	"peer.ErrBusy":                  "the member looks for the sequencer again",
	"peer.ErrNotSent":               "the member looks for the sequencer again",
	"peer.ErrUnknown":               "the member converts it to group.ErrLeaderChanged",
	"peer.ErrClusterMismatch":       "it ends a connection before any call",
	"peer.ErrMemberMismatch":        "it ends a connection before any call",
	"peer.ErrVersionMismatch":       "it ends a connection before any call",
	"peer.ErrProtocol":              "it is another member's fault, and needs no code",
	"backup.ErrArchived":            "only commands use repositories, without a server",
	"backup.ErrBusy":                "only commands use repositories, without a server",
	"backup.ErrNotRestorable":       "only commands use repositories, without a server",
	"backup.ErrPruned":              "only commands use repositories, without a server",
	"backup.ErrInUse":               "only commands use repositories, without a server",
	"backup.ErrNeedsUpgrade":        "only commands use repositories, without a server",
	"auditlog.ErrTooManyEvents":     "Config.Authors returns no error",
	"codec.ErrMalformed":            "it is another member's fault, and needs no code",
	"history.ErrFailed":             "its text needs no code",
	"history.ErrNextSlot":           "only readers of the history see it",
}

// TestEverySentinelIsTranslated scans the sources of the storage packages for exported errors, and checks that
// each is translated.
func TestEverySentinelIsTranslated(t *testing.T) {
	inTable := selectors(t, "errors.go")
	found := map[string]bool{}
	root := filepath.Join("..", "..", "..", "storage")
	aliased := selectors(t, filepath.Join(root, "member", "exported.go"))
	require.NoError(t, filepath.WalkDir(root, func(path string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case entry.IsDir() && (entry.Name() == "testdata" || entry.Name() == "sim"):
			return filepath.SkipDir // The simulator's model has errors of its own.
		case !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go"):
			return nil
		}
		for _, name := range sentinels(t, path) {
			if aliased[name] {
				continue // It is checked under its name in package member.
			}
			found[name] = true
			_, hidden := untranslatedErrors[name]
			if !inTable[name] && !hidden {
				t.Errorf("%s: %s has no row in errors.go", path, name)
			}
			if inTable[name] && hidden {
				t.Errorf("%s: %s has a row and is listed as not shown", path, name)
			}
		}
		return nil
	}))
	require.NotEmpty(t, found)
	for name := range untranslatedErrors {
		require.Contains(t, found, name, "notShown lists an error that does not exist")
	}
}

// sentinels returns the names of a file's package-level variables that begin with Err.
func sentinels(t *testing.T, path string) (names []string) {
	t.Helper()
	file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.SkipObjectResolution)
	require.NoError(t, err)
	for _, decl := range file.Decls {
		vars, ok := decl.(*ast.GenDecl)
		if !ok || vars.Tok != token.VAR {
			continue
		}
		for _, spec := range vars.Specs {
			for _, name := range spec.(*ast.ValueSpec).Names {
				if strings.HasPrefix(name.Name, "Err") {
					names = append(names, file.Name.Name+"."+name.Name)
				}
			}
		}
	}
	return names
}

// selectors returns all selector expressions x.Y in a file.
func selectors(t *testing.T, path string) map[string]bool {
	t.Helper()
	file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.SkipObjectResolution)
	require.NoError(t, err)
	names := map[string]bool{}
	ast.Inspect(file, func(n ast.Node) bool {
		if sel, ok := n.(*ast.SelectorExpr); ok {
			if x, ok := sel.X.(*ast.Ident); ok {
				names[x.Name+"."+sel.Sel.Name] = true
			}
		}
		return true
	})
	return names
}

func TestToGRPC(t *testing.T) {
	require.NoError(t, ToGRPC(nil))
	for _, row := range translations {
		require.Equal(t, row.grpc, ToGRPC(row.storage))
		require.Equal(t, row.grpc, ToGRPC(fmt.Errorf("wrapped: %w", row.storage)))
	}
	require.Equal(t, rpctypes.ErrGRPCCompacted, ToGRPC(fmt.Errorf("at 5: %w", mvcc.ErrCompacted)))
	require.Equal(t, codes.Unknown, status.Code(ToGRPC(errors.New("what?"))))
	require.Equal(t, rpctypes.ErrGRPCNoSpace, ToGRPC(rpctypes.ErrGRPCNoSpace), "a gRPC status must pass unchanged")

	require.Equal(t, codes.OK, CodeOf(nil))
	require.Equal(t, codes.Canceled, CodeOf(context.Canceled))
	require.Equal(t, codes.DeadlineExceeded, CodeOf(context.DeadlineExceeded))
	require.Equal(t, codes.OutOfRange, CodeOf(rpctypes.ErrGRPCCompacted))
}

// Clients repeat a write after most transient errors. So one that may be stored gets an error after which they do not.
func TestUnknownOutcomesStayUnknown(t *testing.T) {
	unknown := []error{rpctypes.ErrGRPCTimeout, rpctypes.ErrGRPCTimeoutDueToLeaderFail, rpctypes.ErrGRPCStopped}
	for _, err := range []error{group.ErrLeaderChanged, group.ErrTimeout, group.ErrStopped, context.DeadlineExceeded} {
		require.Contains(t, unknown, ToGRPC(TranslateTimeout(t.Context(), err)), "%v", err)
	}
}
