package crash_test

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os/exec"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/pebbledash/pebbledash/gateway/historypb"
	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/testing/etcdclient"
	"github.com/pebbledash/pebbledash/pkg/testing/seeds"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// phase is an operation of a member that the test interrupts with a kill.
type phase struct {
	name string
	// beginLog and endLog are the messages that the member logs when the phase starts and finishes.
	beginLog, endLog string
	members          int
	shortLogs        bool
	// restartFlags is non-nil if the test triggers the operation by restarting the member. It holds any extra flags.
	restartFlags []string
	// keepsAll is set if the history must still have every version after the kill.
	keepsAll bool
}

var phases = []phase{
	{name: "compaction", beginLog: "deleting compacted versions", endLog: "deleted compacted versions", members: 1, keepsAll: true},
	{name: "restore", beginLog: "receiving a snapshot", endLog: "applied a snapshot", members: 3, shortLogs: true, restartFlags: []string{}},
	{
		name: "retention", beginLog: "deleting old key versions from the history", members: 1,
		endLog:       "finished an attempt to delete old key versions",
		restartFlags: []string{"--history-max-bytes=1048576"},
	},
}

// TestKillHistory repeatedly kills a member that is modifying its history. Afterwards "pebbledash verify" must find no
// damage. The history must have every acknowledged version in the period that it claims to cover.
func TestKillHistory(t *testing.T) {
	if target.Target != server.Pebbledash {
		t.Skip("does not apply to etcd")
	}
	kills := 1
	if !testing.Short() {
		kills = max(3, int(uintFromEnv(t, killsVariable, defaultKills))/5)
	}
	seed := seeds.First()
	t.Logf("%d kills of each kind, seed %d", kills, seed)
	for _, p := range phases {
		t.Run(p.name, func(t *testing.T) {
			h := newHistoryRun(t, p, seed)
			for h.interruptions < kills {
				// A kill may come too late to interrupt the phase, so allow extra attempts.
				require.Less(t, h.kills, 20*kills, "too few kills interrupted a %s: %d", p.name, h.interruptions)
				h.round()
			}
			t.Logf("interrupted a %s in %d of %d kills, %d versions", p.name, h.interruptions, h.kills, len(h.written))
		})
	}
}

// historyRun holds the state of one test run: a cluster and all acknowledged writes. The test kills the first member
// repeatedly.
type historyRun struct {
	phase
	t      *testing.T
	random *rand.Rand
	// cfg is the configuration of the first member, the victim.
	cfg    server.Config
	victim *server.Server
	client *clientv3.Client

	kills, interruptions int
	// written are the acknowledged changes, in order.
	written []change

	mu sync.Mutex // guards the fields below
	// active counts the running operations that the test wants to interrupt, such as compactions.
	active int
	// signal receives a value when a phase begins.
	signal chan struct{}
}

// change is a change of a key. value is nil for a deletion.
type change struct {
	key   string
	rev   int64
	value []byte
}

func newHistoryRun(t *testing.T, p phase, seed uint64) *historyRun {
	t.Helper()
	h := &historyRun{phase: p, t: t, random: rand.New(rand.NewPCG(seed, 0)), signal: make(chan struct{}, 1)}
	all := server.PrepareCluster(t, server.Config{Binary: target.Path, Args: append(server.LogArgs(target.Target, p.shortLogs), "--log-level=debug")}, p.members)
	all[0].Config().OnLine = h.onLogLine
	all[0].Config().Env = []string{"ETCD_HISTORY_MAX_BYTES=1GiB"} // Otherwise the limit of restartFlags would stay.
	require.NoError(t, all.Start(t.Context()))
	h.victim = all[0]
	h.cfg = *all[0].Config()
	// Write through the last member. In a cluster of three, that member is never killed.
	h.client = h.dial(all[p.members-1].Endpoint())
	require.Eventually(t, func() bool {
		h.write(1)
		_, versions := h.history()
		return len(versions) > 0 && versions[len(versions)-1].Time > 0
	}, time.Minute, 50*time.Millisecond, "the newest version has no timestamp")
	return h
}

func (h *historyRun) dial(endpoint string) *clientv3.Client {
	h.t.Helper()
	return etcdclient.New(h.t, clientv3.Config{DialTimeout: requestTimeout}, endpoint)
}

// onLogLine receives each log line of the first member.
func (h *historyRun) onLogLine(line []byte) {
	h.mu.Lock()
	defer h.mu.Unlock()
	switch {
	case bytes.Contains(line, []byte(h.endLog)):
		h.active--
	case bytes.Contains(line, []byte(h.beginLog)):
		h.active++
		select {
		case h.signal <- struct{}{}:
		default:
		}
	}
}

// write makes n changes.
func (h *historyRun) write(n int) {
	h.t.Helper()
	for n += len(h.written); len(h.written) < n; {
		require.NoError(h.t, h.change(h.t.Context()))
	}
}

// change puts or deletes a random key, and records the change. Deleting a missing key records nothing.
func (h *historyRun) change(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	resource := []string{"pods", "configmaps"}[h.random.IntN(2)]
	c := change{key: fmt.Sprintf("/registry/%s/shop/%d", resource, h.random.IntN(20))}
	if h.random.IntN(10) == 0 {
		r, err := h.client.Delete(ctx, c.key)
		if err != nil || r.Deleted == 0 {
			return err
		}
		c.rev = r.Header.Revision
	} else {
		c.value = make([]byte, 4096)
		for i := range c.value {
			c.value[i] = byte(h.random.Uint32())
		}
		r, err := h.client.Put(ctx, c.key, string(c.value))
		if err != nil {
			return err
		}
		c.rev = r.Header.Revision
	}
	h.written = append(h.written, c)
	return nil
}

// load changes keys in the background until the returned function is called or a request fails.
func (h *historyRun) load() (end func()) {
	ctx, cancel := context.WithCancel(h.t.Context())
	done := make(chan struct{})
	go func() {
		defer close(done)
		for h.change(ctx) == nil {
		}
	}()
	return func() { cancel(); <-done }
}

// compact compacts at a revision, and waits until the member has deleted the older versions.
func compact(ctx context.Context, c *clientv3.Client, rev int64) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	_, err := c.Compact(ctx, rev, clientv3.WithCompactPhysical())
	return err
}

func (h *historyRun) lastRev() int64 { return h.written[len(h.written)-1].rev }

// round writes changes, and kills the member at a random point in the phase under test. It then restarts the
// member and checks the history.
func (h *historyRun) round() {
	t := h.t
	t.Helper()
	h.write(400) // Write enough to overflow a small history or a short raft log.
	started := make(chan error, 1)
	if h.restartFlags == nil {
		h.resetPhase()
		lastRev := h.lastRev()
		go func() { started <- compact(t.Context(), h.client, lastRev) }()
	} else {
		require.NoError(t, compact(t.Context(), h.client, h.lastRev()))
		require.NoError(t, h.victim.Kill())
		if h.members > 1 {
			// The victim may have been the leader. Wait for the new leader with a read, because a failed write
			// would have an unknown outcome.
			_, err := h.client.Get(t.Context(), "x")
			require.NoError(t, err)
			h.write(100)
			require.NoError(t, compact(t.Context(), h.client, h.lastRev()))
		}
		cfg := h.cfg
		cfg.Args = append(cfg.Args[:len(cfg.Args):len(cfg.Args)], h.restartFlags...)
		next, err := server.New(cfg)
		require.NoError(t, err)
		t.Cleanup(func() { require.NoError(t, next.Kill()) })
		h.victim = next
		h.resetPhase()
		go func() { started <- next.Restart(t.Context()) }()
	}
	end := h.load()
	late := clock.Real{}.NewTimer(time.Minute)
	defer late.Stop()
	select {
	case <-h.signal:
	case <-late.C():
		require.Fail(t, "the phase did not begin", "no %s within a minute; end of the log:\n%s", h.name, h.victim.LogTail())
	}
	// Wait, so that the kill hits a random point of the operation.
	<-clock.Real{}.NewTimer(time.Duration(h.random.Int64N(int64(5 * time.Millisecond)))).C()
	require.NoError(t, h.victim.Kill())
	err := <-started // the kill may have caused an error
	h.t.Logf("killed during %s: %v", h.name, err)
	end()
	h.kills++
	h.mu.Lock()
	if h.active > 0 {
		h.interruptions++
	}
	h.mu.Unlock()

	out, err := exec.CommandContext(t.Context(), target.Path, "verify", h.victim.DataDir()).CombinedOutput()
	require.NoError(t, err, "%s", out)
	require.Contains(t, string(out), "history: ")
	next, err := server.New(h.cfg)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, next.Kill()) })
	h.victim = next
	require.NoError(t, next.Restart(t.Context()))
	h.check()
	// Compact again, and repeat the check. After this compaction, only the history has the older versions.
	h.write(1)
	require.NoError(t, compact(t.Context(), h.dial(next.Endpoint()), h.lastRev()))
	h.check()
}

func (h *historyRun) resetPhase() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.active = 0
	select {
	case <-h.signal:
	default:
	}
}

// history returns the first member's history.
func (h *historyRun) history() (*historypb.Head, []*historypb.Version) {
	t := h.t
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), requestTimeout)
	defer cancel()
	c := h.dial(h.victim.Endpoint())
	_, err := c.Get(ctx, "x") // a linearizable read makes the member catch up
	require.NoError(t, err)
	stream, err := historypb.NewHistoryClient(c.ActiveConnection()).Versions(ctx, &historypb.VersionsRequest{
		Key: []byte("/registry/configmaps/"), RangeEnd: []byte("/registry/pods0"), Serializable: true,
	})
	require.NoError(t, err)
	var head *historypb.Head
	var all []*historypb.Version
	for {
		r, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			return head, all
		}
		require.NoError(t, err)
		if r.Head != nil {
			head = r.Head
		}
		all = append(all, r.Versions...)
	}
}

// check compares the first member's history with the acknowledged writes.
func (h *historyRun) check() {
	t := h.t
	t.Helper()
	head, all := h.history()
	require.GreaterOrEqual(t, head.Revision, h.lastRev())
	if h.keepsAll {
		require.Zero(t, head.Since, "the history is incomplete")
	}
	type place struct {
		key string
		rev int64
	}
	acknowledged := map[place]bool{}
	for _, c := range h.written {
		acknowledged[place{c.key, c.rev}] = true
	}
	changes := slices.Clone(h.written)
	have := map[place]*historypb.Version{}
	for _, v := range all {
		at := place{string(v.Key), v.Revision}
		have[at] = v
		if !acknowledged[at] { // the member applied this write, but was killed before it answered
			changes = append(changes, change{at.key, at.rev, v.Value})
		}
	}
	slices.SortFunc(changes, func(a, b change) int { return cmp.Compare(b.rev, a.rev) })
	next := map[string]int64{} // the revision of each key's next change
	for _, c := range changes {
		replaced, ok := next[c.key]
		next[c.key] = c.rev
		if (ok && replaced <= head.Since) || (c.rev <= head.Since && len(c.value) == 0) {
			continue // the history is complete only from head.Since on
		}
		v := have[place{c.key, c.rev}]
		require.NotNil(t, v, "%s has no version at revision %d, although the history is complete from %d on", c.key, c.rev, head.Since)
		require.Equal(t, len(c.value) == 0, v.Deleted)
		require.True(t, bytes.Equal(c.value, v.Value), "%s at %d", c.key, c.rev)
	}
}
