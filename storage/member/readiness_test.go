package member_test

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/revline"
)

// A former sequencer may deliver an old [revline.Promise] to a restarted member. That promise must not make the member
// believe that it has caught up.
func TestOldPromiseIsIgnored(t *testing.T) { simulate(t, testOldPromiseIsIgnored) }

func testOldPromiseIsIgnored(t *testing.T) {
	c := newCluster(t, 3, nil)
	restarted := c.nodes[0]
	others := c.nodes[1:]
	restarted.close()
	last := others[0].put("k", "v")
	first := others[0].id()
	second := others[1].id()
	for _, n := range others {
		n.close()
	}
	require.NoError(t, restarted.open())

	far := slices.Repeat([]uint64{1 << 30}, len(groupKeys))
	restarted.ReceivePromise(first, revline.Promise{Epoch: 1, Closed: 1, Indexes: make([]uint64, len(groupKeys))})
	require.Zero(t, restarted.ReadyRevision())
	restarted.ReceivePromise(second, revline.Promise{Epoch: 2, Closed: last, Indexes: far})
	require.True(t, restarted.IsBehind())
	restarted.ReceivePromise(first, revline.Promise{Epoch: 1, Closed: 1, Indexes: make([]uint64, len(groupKeys))})
	require.True(t, restarted.IsBehind(), "an older epoch's promise has replaced a newer one")

	c.open(others...)
	restarted.awaitReady()
	require.GreaterOrEqual(t, restarted.Closed(), last)
}

// A member changes its client URL from A to B, and crashes. Its state on disk still has A, but the log has B. If the
// member restarts with A, it must publish A again.
func TestPublishAfterCrash(t *testing.T) {
	disk := engine.NewCrashableMem()
	startAt := func(url string) *member.Member {
		return start(t, disk, nil, func(cfg *member.Config) { cfg.ClientURLs = []string{url} })
	}
	require.NoError(t, startAt("http://first:1").Close())
	m := startAt("http://second:1")
	disk = disk.CrashClone(engine.CrashCloneCfg{})
	require.NoError(t, m.Close())

	m = startAt("http://first:1")
	defer func() { require.NoError(t, m.Close()) }()
	members, err := m.LinearizableMembers(t.Context())
	require.NoError(t, err)
	require.Equal(t, []string{"http://first:1"}, members[0].ClientURLs)
}

// A restarted member is not ready until it has the records that were written while it was down, such as the users.
func TestReadyMemberHasTheRecords(t *testing.T) {
	var opening atomic.Bool // Set this while opening a member to make that member's later disk writes hang.
	released := make(chan struct{})
	release := sync.OnceFunc(func() { close(released) })
	defer release()
	c := newCluster(t, 3, func(cfg *member.Config) {
		withStableLeader(cfg)
		if opening.Load() {
			cfg.FS = engine.WrapFaulty(cfg.FS, errorfs.InjectorFunc(func(op errorfs.Op) error {
				if !opening.Load() && isWrite(op) {
					<-released
				}
				return nil
			}))
		}
	})
	leader := c.leader()
	late := c.except(leader)[0]
	write := func(version int64) int64 {
		version, err := leader.WriteRecords(t.Context(), "users", version, []mvcc.RecordWrite{{Key: "k", Value: []byte("v")}})
		require.NoError(t, err)
		return version
	}
	version := write(0)
	_, _, err := late.LinearizableRecords(t.Context(), "users")
	require.NoError(t, err)
	late.close()
	version = write(version)

	opening.Store(true)
	require.NoError(t, late.open())
	opening.Store(false)
	select {
	case <-late.Ready():
	case <-clock.Real{}.After(2 * time.Second): // As expected, the member is not ready while its disk hangs.
		release()
		late.awaitReady()
	}
	got, _, err := late.Records("users")
	require.NoError(t, err)
	require.Equal(t, version, got)
}

// A member that stops during its start must not report that it is ready.
func TestStoppingMemberIsNotReady(t *testing.T) { simulate(t, testStoppingMemberIsNotReady) }

func testStoppingMemberIsNotReady(t *testing.T) {
	n := newCluster(t, 1, nil).nodes[0]
	stopping, stop := context.WithCancel(t.Context())
	require.True(t, n.PublishAgain(stopping))
	stop()
	require.False(t, n.PublishAgain(stopping))
}
