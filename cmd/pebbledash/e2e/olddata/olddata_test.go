package olddata

import (
	"encoding/json"
	"flag"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/e2e/backups"
	"github.com/pebbledash/pebbledash/pkg/testing/olddata"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
	"github.com/pebbledash/pebbledash/storage/backup"
	"github.com/pebbledash/pebbledash/storage/group"
)

var storeFlag = flag.Bool("store", false, "build the selected releases, and store their data instead of testing it")

// These releases are the first to store something.
const (
	firstWithHistory          = "c6eac26"
	firstWithAudit            = "5972a1f"
	firstWithSegments         = "5972a1f"
	firstWithFormat7          = "a36191b"
	firstWithQuotas           = "d992ff5"
	firstWithQuotasInSnapshot = "21bf1c6"
)

type release struct {
	commit string
	// earlier lists the commits of the releases before it.
	earlier []string
}

func (r release) isAtLeast(commit string) bool {
	return r.commit == commit || slices.Contains(r.earlier, commit)
}

// repositories returns the release's repositories in folder, for the given program.
func (r release) repositories(program, folder string) []backups.Repository {
	all := []backups.Repository{{Program: program, Flags: []string{"--repository=" + filepath.Join(folder, "plain")}}}
	if r.isAtLeast(firstWithSegments) {
		all = append(all, backups.Repository{Program: program, Flags: []string{
			"--repository=" + filepath.Join(folder, "encrypted"), "--encryption-key-file=" + filepath.Join(folder, "backup.key"),
		}})
	}
	return all
}

// lockPort is the port before the members' peer ports. These are stored, so they cannot come from pkg/testing/ports.
const lockPort = 2480

// prepareCluster returns three members. It waits until no other run of the test uses their ports.
func prepareCluster(t *testing.T, cfg server.Config) server.Cluster {
	t.Helper()
	address := func(port int) string { return fmt.Sprint("127.0.0.1:", port) }
	require.EventuallyWithT(t, func(c *assert.CollectT) {
		lock, err := new(net.ListenConfig).Listen(t.Context(), "tcp", address(lockPort))
		require.NoError(c, err)
		t.Cleanup(func() { assert.NoError(t, lock.Close()) })
	}, hangTimeout, 100*time.Millisecond)
	members := server.PrepareCluster(t, cfg, 3)
	for i, m := range members {
		m.Config().PeerURL = "http://" + address(lockPort+1+i)
	}
	members.SetInitialCluster()
	return members
}

func TestReleases(t *testing.T) {
	t.Parallel()
	program := server.PebbledashOnly(t).Path
	list, err := os.ReadFile("../../../../benchmarks/peers/releases.txt")
	require.NoError(t, err)
	commits := strings.Fields(string(list))
	for i, commit := range commits {
		r := release{commit: commit, earlier: commits[:i]}
		t.Run(commit, func(t *testing.T) {
			t.Parallel()
			if *storeFlag {
				r.store(t)
				return
			}
			tests := map[string]func(*testing.T, string){
				"stopped": r.testStopped, "killed": r.testKilled, "snapshot": r.testSnapshot, "repositories": r.testRepositories,
			}
			if !r.isAtLeast(firstWithFormat7) {
				tests["cluster"] = r.testCluster
			}
			for name, test := range tests {
				t.Run(name, func(t *testing.T) { test(t, program) })
			}
		})
	}
}

func start(t *testing.T, program, dataDir string, args ...string) *server.Server {
	t.Helper()
	return server.Run(t, server.Config{Binary: program, DataDir: dataDir, Args: append(args, retentionFlag)})
}

// checkMember compares a member that runs on a stored data directory with the release's view.
func (r release) checkMember(t *testing.T, m *server.Server, want view) {
	t.Helper()
	require.Equal(t, want.Store, readStore(t, m))
	if r.isAtLeast(firstWithHistory) {
		require.Equal(t, want.History, readHistory(t, m))
	}
	if r.isAtLeast(firstWithQuotas) {
		checkQuota(t, m)
	}
}

func checkQuota(t *testing.T, m *server.Server) {
	t.Helper()
	require.Regexp(t, `/registry .* 30(\.0)? MiB +command`, ask(t, m, "quota", "list"))
}

// write checks that the member takes new writes.
func write(t *testing.T, m *server.Server) {
	t.Helper()
	c := connect(t, m, "root")
	_, err := c.AlarmDisarm(t.Context(), &clientv3.AlarmMember{})
	require.NoError(t, err)
	writeRound(t, c, "yellow")
}

// testStopped also continues the release's repositories from the upgraded member.
func (r release) testStopped(t *testing.T, program string) {
	t.Helper()
	folder := olddata.Unpack(t, r.commit)
	dataDir := filepath.Join(folder, "stopped")
	run(t, program, "verify", dataDir)
	m := start(t, program, dataDir)
	r.checkMember(t, m, loadView(t, folder))
	write(t, m)
	for _, repository := range r.repositories(program, folder) {
		out := repository.Run(t, "create", "--endpoints="+m.Endpoint(), rootFlag, "--max-reuse-age="+century.String())
		if r.isAtLeast(firstWithSegments) {
			require.Contains(t, out, backup.KindIncremental)
		}
		require.Contains(t, repository.Run(t, "restore", "latest", "-n", "shop"), "yellow")
		repository.Run(t, "verify")
	}
}

func (r release) testKilled(t *testing.T, program string) {
	t.Helper()
	folder := olddata.Unpack(t, r.commit)
	dataDir := filepath.Join(folder, "killed")
	require.NotContains(t, run(t, program, "dump", dataDir), lastKey, "the state has the last write")
	m := start(t, program, dataDir)
	for range 2 {
		require.NoError(t, m.Kill())
		require.NoError(t, m.Restart(t.Context()))
	}
	r.checkMember(t, m, loadView(t, folder))
	require.Equal(t, group.NewestFormats, formatOf(t, dataDir))
}

// restore runs a command that restores an exact copy, and starts a member on it.
func restore(t *testing.T, program string, args ...string) *server.Server {
	t.Helper()
	m := server.PrepareCluster(t, server.Config{Binary: program}, 1)[0]
	run(t, program, append(args, "--keep-revisions", "--data-dir="+m.DataDir(), "--name="+m.Name(),
		"--initial-cluster="+m.Config().InitialCluster, "--initial-advertise-peer-urls="+m.PeerURL())...)
	require.NoError(t, m.Restart(t.Context()))
	return m
}

func (r release) testSnapshot(t *testing.T, program string) {
	t.Helper()
	folder := olddata.Unpack(t, r.commit)
	m := restore(t, program, "snapshot", "restore", filepath.Join(folder, "snapshot.db"))
	require.Equal(t, loadView(t, folder).Store, readStore(t, m))
	if r.isAtLeast(firstWithQuotasInSnapshot) {
		checkQuota(t, m)
	}
}

func (r release) testRepositories(t *testing.T, program string) {
	t.Helper()
	folder := olddata.Unpack(t, r.commit)
	want := loadView(t, folder)
	for _, repository := range r.repositories(program, folder) {
		repository.Run(t, "verify")
		m := restore(t, program, append([]string{"backup", "restore", "latest"}, repository.Flags...)...)
		require.Equal(t, want.Store, readStore(t, m))
		if r.isAtLeast(firstWithQuotas) {
			checkQuota(t, m)
		}
		if r.isAtLeast(firstWithSegments) {
			// Only a segment has this moment.
			at := fmt.Sprint("--at=", want.History[len(want.History)-2].Revision)
			require.Contains(t, repository.Run(t, "restore", at, "-n", "shop"), "grey")
		}
	}
}

// testCluster starts all members at once, as an upgrade of a cluster that was stopped whole does.
func (r release) testCluster(t *testing.T, program string) {
	t.Helper()
	folder := filepath.Join(olddata.Unpack(t, r.commit), "cluster")
	members := prepareCluster(t, server.Config{Binary: program, DataDir: folder, Args: []string{retentionFlag}})
	require.NoError(t, members.Start(t.Context()))
	for _, m := range members {
		r.checkMember(t, m, loadView(t, folder))
		require.Eventually(t, func() bool { return formatOf(t, m.DataDir()) == group.NewestFormats }, hangTimeout, 100*time.Millisecond)
	}
	write(t, members[0])
	require.NoError(t, members.Kill())
	require.NoError(t, members.Start(t.Context()))
	for _, m := range members[1:] {
		require.Equal(t, readStore(t, members[0]), readStore(t, m))
	}
}

// formatOf reads the file VERSION, in either layout.
func formatOf(t *testing.T, dataDir string) group.Formats {
	t.Helper()
	content, err := os.ReadFile(filepath.Join(dataDir, "VERSION"))
	if err != nil {
		content, err = os.ReadFile(filepath.Join(dataDir, "member", "VERSION"))
	}
	require.NoError(t, err)
	var version struct{ Format group.Formats }
	require.NoError(t, json.Unmarshal(content, &version))
	return version.Format
}

// A member holds format 6. It refuses to hold format 1, whose raft log it must convert.
func TestHoldFormat(t *testing.T) {
	program := server.PebbledashOnly(t).Path
	folder := olddata.Unpack(t, firstWithHistory)
	m := start(t, program, filepath.Join(folder, "killed"), "--hold-format")
	require.Equal(t, loadView(t, folder).Store, readStore(t, m))
	require.Equal(t, group.LogFileFormats, formatOf(t, m.DataDir()))

	dataDir := filepath.Join(olddata.Unpack(t, olddata.FirstRelease), "killed")
	_, err := server.Start(t.Context(), server.Config{Binary: program, DataDir: dataDir, Args: []string{"--hold-format"}})
	require.ErrorContains(t, err, "start without the flag")
	require.Equal(t, group.FirstFormats, formatOf(t, dataDir))
	require.DirExists(t, filepath.Join(dataDir, "log"))
}
