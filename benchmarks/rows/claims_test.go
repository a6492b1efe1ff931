//go:build linux

package rows

import (
	"context"
	"net/http"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"

	"github.com/pebbledash/pebbledash/benchmarks/process"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// startFilled starts a cluster with a store, and returns its leader.
func startFilled(t *testing.T, members int, store Store) Target {
	t.Helper()
	program := server.PebbledashOnly(t).Path
	dir := t.TempDir()
	// The long election timeout prevents elections on a busy machine.
	args := []string{"--election-timeout=5000", "--strict-reconfig-check=false"}
	cluster, err := process.Start(t.Context(), program, dir, members, process.Options{HasConsole: true, Args: args})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, server.Each(cluster, (*process.Server).Kill)) })
	leader, err := cluster.Leader(t.Context())
	require.NoError(t, err)
	var conns []*grpc.ClientConn
	for _, m := range cluster {
		conn, err := m.Dial()
		require.NoError(t, err)
		conns = append(conns, conn)
	}
	t.Cleanup(func() { process.CloseAll(conns) })
	at := slices.Index(cluster, leader)
	require.NoError(t, Fill(t.Context(), conns[at], &store))
	return Target{
		Conn: conns[at], Others: slices.Delete(slices.Clone(conns), at, at+1), HTTP: &http.Transport{}, URL: "http://" + leader.Address,
		OperatorsURL: leader.OperatorsURL, Store: store, Program: program, Folder: dir,
	}
}

// sessionsOf returns a session for each interface of a row.
func sessionsOf(r *Row, target Target) []*Session {
	sessions := []*Session{{Target: target, Row: r}}
	if r.HasJSON() {
		sessions = append(sessions, &Session{Target: target, Row: r, IsJSON: true})
	}
	return sessions
}

func TestExclusiveRowsRun(t *testing.T) {
	t.Parallel()
	target := startFilled(t, 3, Store{Scale: 1})
	etcdctl, err := server.ResolvePeer(t.Context(), "etcdctl")
	require.NoError(t, err)
	target.Etcdctl = etcdctl.Path
	var n int64
	for _, r := range allRows(t) {
		if !r.IsExclusive {
			continue
		}
		for _, s := range sessionsOf(r, target) {
			n++
			require.NoError(t, s.Open(t.Context()), r.Name)
			require.NoError(t, s.Call(t.Context(), n), r.Name)
			require.NoError(t, s.Close(t.Context()), r.Name)
		}
	}
}

// A call may allocate claimFactor times its claim, because not all of it is in use at once. unclaimedBytes are free. That
// is twice what a scrape of the metrics allocates, with which the test measures.
const (
	claimFactor    = 3
	unclaimedBytes = 1 << 20
)

// isStreamed reports whether a call frees each short part of its answer before it allocates the next.
func isStreamed(s *Session) bool {
	return s.Row.Name == "Backup/Create" || (s.IsJSON && strings.HasPrefix(s.Row.Name, "Watch/Watch catching up"))
}

// TestAllocationsAreClaimed holds the bytes that a member allocates for each row to the memory that the row claims.
func TestAllocationsAreClaimed(t *testing.T) {
	t.Parallel()
	target := startFilled(t, 1, Store{Scale: 2, Past: 2000})
	var n int64
	for _, r := range allRows(t) {
		if r.IsExclusive {
			continue
		}
		for _, s := range sessionsOf(r, target) {
			require.NoError(t, s.Open(t.Context()), r.Name)
			// The member's background work and empty pools of buffers can only add to a call, so the least of some calls counts.
			var allocated, claimed float64
			isClaimed := false
			for try := 0; try < 4 && !isClaimed; try++ {
				n++
				allocated, claimed = measureCall(t, s, n)
				isClaimed = allocated <= claimFactor*claimed+unclaimedBytes
			}
			assert.True(t, isClaimed || isStreamed(s), "%s (JSON: %v) allocates %.0f KB, and claims %.0f KB", r.Name, s.IsJSON, allocated/1e3, claimed/1e3)
		}
	}
}

var memoryCounters = regexp.MustCompile(`(?ms)^go_memstats_alloc_bytes_total (\S+)$.*^pebbledash_gateway_request_memory_claimed_bytes_total (\S+)$`)

func measureCall(t *testing.T, s *Session, n int64) (allocatedBytes, claimedBytes float64) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	require.NoError(t, s.Prepare(ctx, n), s.Row.Name)
	// The page allocates too, so it is read twice before the call.
	var allocated, claimed [3]float64
	for i := range allocated {
		if i == 2 {
			require.NoError(t, s.Run(ctx, n), s.Row.Name)
		}
		page, err := server.Fetch(ctx, nil, s.URL+"/metrics")
		require.NoError(t, err)
		match := memoryCounters.FindStringSubmatch(page)
		require.NotNil(t, match)
		allocated[i], _ = strconv.ParseFloat(match[1], 64)
		claimed[i], _ = strconv.ParseFloat(match[2], 64)
	}
	require.NoError(t, s.Clean(ctx, n), s.Row.Name)
	return allocated[2] - 2*allocated[1] + allocated[0], claimed[2] - claimed[1]
}
