package member_test

import (
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/alarm"
	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/lease"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// TestRecords writes records through every member, and reads them at every member.
func TestRecords(t *testing.T) { simulate(t, testRecords) }

func testRecords(t *testing.T) {
	var mu sync.Mutex
	told := 0
	c := newCluster(t, 3, func(cfg *member.Config) {
		withStableLeader(cfg)
		cfg.RecordsChanged = func(table string) {
			if table == "of-test" {
				mu.Lock()
				defer mu.Unlock()
				told++
			}
		}
	})
	for _, n := range c.nodes {
		version, rows, err := n.LinearizableRecords(t.Context(), "of-test")
		require.NoError(t, err)
		require.Zero(t, version)
		require.Empty(t, rows)
	}
	before := c.nodes[0].Revision()
	want := map[string][]byte{}
	for i := range 30 {
		key := fmt.Sprint(i % 7)
		w := mvcc.RecordWrite{Key: key, Value: []byte(fmt.Sprint("value ", i))}
		want[key] = w.Value
		if i%5 == 4 {
			delete(want, key)
			w.Value = nil
		}
		version, err := c.nodes[i%3].WriteRecords(t.Context(), "of-test", int64(i), []mvcc.RecordWrite{w})
		require.NoError(t, err)
		require.EqualValues(t, i+1, version)
		// On the member that wrote the change, Records returns it at once. The other members need LinearizableRecords.
		_, rows, err := c.nodes[i%3].Records("of-test")
		require.NoError(t, err)
		require.Equal(t, want, rows)
		_, writes, _ := c.nodes[i%3].RecordChanges("of-test", int64(i))
		require.Equal(t, []mvcc.RecordWrite{w}, writes)
		version, rows, err = c.nodes[(i+1)%3].LinearizableRecords(t.Context(), "of-test")
		require.NoError(t, err)
		require.EqualValues(t, i+1, version)
		require.Equal(t, want, rows)
		_, err = c.nodes[(i+2)%3].WriteRecords(t.Context(), "of-test", int64(i), []mvcc.RecordWrite{{Key: "late", Value: []byte("x")}})
		require.ErrorIs(t, err, evaluate.ErrRecordsChanged)
	}
	_, rows, err := c.nodes[0].LinearizableRecords(t.Context(), "of-tes")
	require.NoError(t, err)
	require.Empty(t, rows)
	require.Equal(t, before, c.nodes[1].Revision(), "records must not take a revision")
	c.eventually(func() bool {
		mu.Lock()
		defer mu.Unlock()
		return told == 3*30
	}, "RecordsChanged was not called for every change on every member")

	for _, n := range c.nodes {
		n.close()
	}
	c.open(c.nodes...)
	for _, n := range c.nodes {
		version, rows, err := n.LinearizableRecords(t.Context(), "of-test")
		require.NoError(t, err)
		require.EqualValues(t, 30, version)
		require.Equal(t, want, rows)
	}
}

// A follower whose log hangs can learn a revision only from the sequencer's replies.
func TestLinearizableCallsRaiseRevision(t *testing.T) {
	c, disks := newHangingLogCluster(t, withStableLeader)
	leader := c.leader()
	follower := c.except(leader)[0]
	leader.do(&evaluate.LeaseGrant{ID: 1, TTL: 3600})
	_, err := follower.ReadIndex(t.Context())
	require.NoError(t, err)
	c.eventually(leader.LeadersArePlaced, "the follower may still lead a group")
	disks[follower.name].on.Store(true)
	defer close(disks[follower.name].release)

	written := leader.put("k", "")
	_, _, err = follower.LinearizableRecords(t.Context(), alarm.Table)
	require.NoError(t, err)
	require.Equal(t, written, follower.Revision())
	for id, want := range map[int64]error{1: nil, 2: lease.ErrNotFound} {
		written = leader.put("k", "")
		_, err = follower.LeaseTimeToLive(t.Context(), id, false)
		require.ErrorIs(t, err, want)
		require.Equal(t, written, follower.Revision(), "lease %d", id)
	}
}

// TestConcurrentRecordWritesConflict checks that if concurrent writers have read the same version of a table, only one
// of them succeeds.
func TestConcurrentRecordWritesConflict(t *testing.T) {
	simulate(t, testConcurrentRecordWritesConflict)
}

func testConcurrentRecordWritesConflict(t *testing.T) {
	c := newCluster(t, 3, withStableLeader)
	const each = 20
	var all sync.WaitGroup
	errs := make([]error, 6)
	for w := range errs {
		n := c.nodes[w%3]
		all.Go(func() {
			for done := 0; done < each; {
				version, rows, err := n.Records("counter")
				if err == nil {
					_, err = n.WriteRecords(t.Context(), "counter", version,
						[]mvcc.RecordWrite{{Key: "n", Value: append(append([]byte{}, rows["n"]...), byte(w))}})
				}
				if errors.Is(err, evaluate.ErrRecordsChanged) {
					continue
				}
				if err != nil {
					errs[w] = err
					return
				}
				done++
			}
		})
	}
	all.Wait()
	require.NoError(t, errors.Join(errs...))
	for _, n := range c.nodes {
		version, rows, err := n.LinearizableRecords(t.Context(), "counter")
		require.NoError(t, err)
		require.EqualValues(t, each*len(errs), version)
		counts := map[byte]int{}
		for _, w := range rows["n"] {
			counts[w]++
		}
		for w := range errs {
			require.Equal(t, each, counts[byte(w)])
		}
	}
}

// Concurrent callers must share one read of an uncached table. Each read holds a lock that core's applier needs, so
// many reads would stall the applier.
func TestRecordsAreReadOnce(t *testing.T) {
	m := start(t, engine.NewMem(), nil)
	defer func() { require.NoError(t, m.Close()) }()
	writes := make([]mvcc.RecordWrite, 10_000)
	for i := range writes {
		writes[i] = mvcc.RecordWrite{Key: fmt.Sprint(i), Value: []byte("v")}
	}
	_, err := m.WriteRecords(t.Context(), "of-test", 0, writes)
	require.NoError(t, err)
	m.NotifyRestored() // Drop the cached tables.
	results := make([]map[string][]byte, 16)
	var callers sync.WaitGroup
	for i := range results {
		callers.Go(func() { _, results[i], _ = m.Records("of-test") })
	}
	callers.Wait()
	for _, rows := range results {
		require.Same(t, &results[0]["0"][0], &rows["0"][0])
	}
}

// A CORRUPT alarm forbids all writes, so no lease may expire until it is disarmed. A restart must not change that.
func TestLeasesOutlastCorruptAlarm(t *testing.T) { simulate(t, testLeasesOutlastCorruptAlarm) }

func testLeasesOutlastCorruptAlarm(t *testing.T) {
	fs := engine.NewMem()
	m := start(t, fs, nil)
	do(t, m, &evaluate.LeaseGrant{ID: 7, TTL: 5})
	row := alarm.Alarm{Kind: alarm.Corrupt, Member: 1}.Row()
	version, err := m.WriteRecords(t.Context(), alarm.Table, 0, []mvcc.RecordWrite{{Key: row, Value: []byte{}}})
	require.NoError(t, err)
	require.True(t, isLeaseAliveLater(t, m))
	require.NoError(t, m.Close())
	m = start(t, fs, nil)
	defer m.Close()
	require.True(t, isLeaseAliveLater(t, m))

	_, err = m.WriteRecords(t.Context(), alarm.Table, version, []mvcc.RecordWrite{{Key: row}})
	require.NoError(t, err)
	require.False(t, isLeaseAliveLater(t, m))
}

// The sequencer refuses writes during a CORRUPT alarm, even from a member that has not applied the alarm yet.
func TestCorruptAlarmRefusesForwardedWrites(t *testing.T) {
	simulate(t, testCorruptAlarmRefusesForwardedWrites)
}

func testCorruptAlarmRefusesForwardedWrites(t *testing.T) {
	c := newCluster(t, 3, withStableLeader)
	leader := c.leader()
	follower := c.except(leader)[0]
	row := alarm.Alarm{Kind: alarm.Corrupt, Member: 1}.Row()
	version, err := leader.WriteRecords(t.Context(), alarm.Table, 0, []mvcc.RecordWrite{{Key: row, Value: []byte{}}})
	require.NoError(t, err)
	before := leader.Revision()
	pod := &evaluate.Put{Key: []byte("/registry/pods/p")}
	ops := []evaluate.Op{
		pod,
		&evaluate.Txn{Success: []evaluate.Op{pod, &evaluate.Put{Key: []byte("k")}}},
		&evaluate.DeleteRange{Key: []byte("a"), End: []byte("z")},
		&evaluate.LeaseGrant{ID: 7, TTL: 600},
		&evaluate.LeaseRevoke{ID: 7},
		&evaluate.Compact{Revision: before},
	}
	// The follower need not lag: Do forwards a write without looking at the local alarms.
	for _, op := range ops {
		_, err := follower.Do(t.Context(), op, evaluate.TableVersion{})
		require.ErrorIs(t, err, member.ErrCorruptAlarm, "%T", op)
	}
	require.Equal(t, before, leader.Revision())
	_, err = follower.Do(t.Context(), &evaluate.Import{After: before}, evaluate.TableVersion{})
	require.ErrorIs(t, err, evaluate.ErrNotMigrating, "migrations are exempt from this check")

	_, err = follower.WriteRecords(t.Context(), alarm.Table, version, []mvcc.RecordWrite{{Key: row}})
	require.NoError(t, err)
	for _, op := range ops {
		do(t, follower.Member, op)
	}
}

func TestHoldLeases(t *testing.T) { simulate(t, testHoldLeases) }

func testHoldLeases(t *testing.T) {
	m := start(t, engine.NewMem(), nil, func(cfg *member.Config) { cfg.HoldLeases = true })
	defer m.Close()
	do(t, m, &evaluate.LeaseGrant{ID: 7, TTL: 5})
	require.True(t, isLeaseAliveLater(t, m))
	require.NoError(t, m.ReleaseLeases(t.Context()))
	require.False(t, isLeaseAliveLater(t, m))
}

// isLeaseAliveLater lets ten simulated seconds pass, and reports whether lease 7 still has time left.
func isLeaseAliveLater(t *testing.T, m *member.Member) bool {
	t.Helper()
	<-clock.Real{}.After(10 * time.Second)
	info, err := m.LeaseTimeToLive(t.Context(), 7, false)
	return err == nil && info.TTL > 0
}
