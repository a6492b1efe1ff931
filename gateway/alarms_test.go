package gateway

import (
	"context"
	"fmt"
	"net/http"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/gateway/backuppb"
	"github.com/pebbledash/pebbledash/gateway/internal/alarms"
	"github.com/pebbledash/pebbledash/gateway/internal/service/backupsvc"
	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/testing/kvreq"
	"github.com/pebbledash/pebbledash/storage/alarm"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/route"
)

func requireRefusal(t *testing.T, want, err error) {
	t.Helper()
	require.Equal(t, status.Code(want), status.Code(err), "%v", err)
	require.Equal(t, status.Convert(want).Message(), status.Convert(err).Message())
}

// setCorruptAlarm makes s see a CORRUPT alarm that names its member.
func setCorruptAlarm(s *Server) {
	s.Alarms.Current.Store(&alarms.Set{Corrupt: true, List: []alarm.Alarm{{Kind: alarm.Corrupt, Member: s.MemberID}}})
}

// The members' hashes are compared after each compaction. If the comparison returns an error, the server retries it
// without waiting for the next compaction.
func TestCompactHashCheckIsRetried(t *testing.T) {
	clk := clock.NewManual(time.Unix(0, 0))
	store := newFakeStore()
	store.leader.Store(fakeMember)
	store.mismatchedMembers = []uint64{fakeVoter}
	store.compareErrs = make(chan error)
	s, _ := serve(t, Config{Clock: clk, CompactHashCheckTime: time.Minute}, store)
	store.onRecordsChanged = s.RecordsChanged
	store.compacted.Store(1)
	// answer lets time pass until the server compares the members, and makes that comparison return err.
	answer := func(err error) {
		require.Eventually(t, func() bool {
			select {
			case store.compareErrs <- err:
				return true
			default:
				clk.Advance(time.Minute)
				return false
			}
		}, time.Minute, time.Millisecond)
	}
	answer(group.ErrTimeout)
	answer(nil)
	require.Eventually(t, s.IsCorrupt, time.Minute, time.Millisecond)
}

// An Alarm request must refresh the server's cache of alarms, because the store may report changes late. The store in
// this test never reports them.
func TestAlarmRequestRefreshesCache(t *testing.T) {
	store := newFakeStore()
	s, addr := serve(t, Config{}, store)
	maintenance := pb.NewMaintenanceClient(dial(t, addr))

	// Another member raises the alarm.
	raised := alarm.Alarm{Kind: alarm.Corrupt, Member: fakeVoter}
	_, err := store.WriteRecords(t.Context(), alarm.Table, 0, []mvcc.RecordWrite{{Key: raised.Row(), Value: []byte{}}})
	require.NoError(t, err)
	require.False(t, s.IsCorrupt())
	list, err := maintenance.Alarm(t.Context(), &pb.AlarmRequest{Action: pb.AlarmRequest_GET})
	require.NoError(t, err)
	require.Len(t, list.Alarms, 1)
	require.True(t, s.IsCorrupt())

	_, err = maintenance.Alarm(t.Context(), &pb.AlarmRequest{
		Action: pb.AlarmRequest_DEACTIVATE, MemberID: fakeVoter, Alarm: pb.AlarmType_CORRUPT,
	})
	require.NoError(t, err)
	require.False(t, s.IsCorrupt())
}

// The corruption check must report that it is incomplete if it missed a member or could not raise an alarm.
func TestIncompleteCorruptionCheck(t *testing.T) {
	store := newFakeStore()
	s, _ := serve(t, Config{}, store)
	store.onRecordsChanged = s.RecordsChanged
	require.True(t, s.newCorruptionMonitor().CompareMembers(t.Context()))
	store.missingMembers = []uint64{fakeVoter}
	require.False(t, s.newCorruptionMonitor().CompareMembers(t.Context()))

	store.missingMembers = nil
	store.mismatchedMembers = []uint64{fakeVoter}
	s.Alarms.RaiseSem <- struct{}{} // Another alarm is being raised.
	expired, cancel := context.WithCancel(t.Context())
	cancel()
	require.False(t, s.newCorruptionMonitor().CompareMembers(expired))
	<-s.Alarms.RaiseSem
	require.True(t, s.newCorruptionMonitor().CompareMembers(t.Context()))
	require.True(t, s.IsCorrupt())
}

// The periodic data check raises the CORRUPT alarm if a member's data differs. All members then refuse writes, and the
// corrupt member also refuses reads.
func TestCorrupt(t *testing.T) {
	clk := clock.NewManual(time.Unix(0, 0))
	store := newFakeStore()
	store.leader.Store(fakeMember)
	s, addr := serve(t, Config{Clock: clk, CorruptCheckTime: time.Hour}, store)
	store.onRecordsChanged = s.RecordsChanged
	cc := dial(t, addr)
	kv := pb.NewKVClient(cc)
	maintenance := pb.NewMaintenanceClient(cc)
	alarmsNow := func() []*pb.AlarmMember {
		r, err := maintenance.Alarm(t.Context(), &pb.AlarmRequest{Action: pb.AlarmRequest_GET})
		require.NoError(t, err)
		return r.Alarms
	}
	require.Empty(t, alarmsNow())
	code, _ := requestPage(s, http.MethodGet, "/readyz/data_corruption")
	require.Equal(t, http.StatusOK, code)

	s.newCorruptionMonitor().CompareMembers(t.Context())
	require.Empty(t, alarmsNow(), "an alarm was raised although no member differs")
	store.mismatchedMembers = []uint64{fakeVoter}
	s.newCorruptionMonitor().CompareMembers(t.Context())
	s.newCorruptionMonitor().CompareMembers(t.Context()) // The second comparison must not raise another alarm.
	got := alarmsNow()
	require.Len(t, got, 1)
	require.EqualValues(t, fakeVoter, got[0].MemberID)
	require.Equal(t, pb.AlarmType_CORRUPT, got[0].Alarm)

	requireReads := func(want error) {
		t.Helper()
		_, err := kv.Range(t.Context(), &pb.RangeRequest{Key: []byte("a")})
		requireRefusal(t, want, err)
		_, err = kv.Txn(t.Context(), &pb.TxnRequest{})
		requireRefusal(t, want, err)
		stream, err := kv.RangeStream(t.Context(), &pb.RangeRequest{Key: []byte("a")})
		require.NoError(t, err)
		_, err = stream.Recv()
		requireRefusal(t, want, err)
		if want != nil {
			changes, err := backuppb.NewBackupClient(cc).Changes(t.Context(), &backuppb.ChangesRequest{})
			require.NoError(t, err)
			_, err = changes.Recv()
			requireRefusal(t, backupsvc.ErrCorruptSource, err)
		}
	}
	requireReads(nil)
	for _, id := range []uint64{fakeMember, 0} {
		for action, want := range []error{pb.AlarmRequest_ACTIVATE: rpctypes.ErrGRPCCorrupt, pb.AlarmRequest_DEACTIVATE: nil} {
			_, err := maintenance.Alarm(t.Context(), &pb.AlarmRequest{
				Action: pb.AlarmRequest_AlarmAction(action), MemberID: id, Alarm: pb.AlarmType_CORRUPT,
			})
			require.NoError(t, err)
			requireReads(want)
		}
	}
	_, err := kv.Put(t.Context(), &pb.PutRequest{Key: []byte("a")})
	requireRefusal(t, rpctypes.ErrGRPCCorrupt, err)
	_, err = kv.Txn(t.Context(), kvreq.KubeTxn("a", 0))
	requireRefusal(t, rpctypes.ErrGRPCCorrupt, err)
	_, err = pb.NewLeaseClient(cc).LeaseGrant(t.Context(), &pb.LeaseGrantRequest{TTL: 5})
	requireRefusal(t, rpctypes.ErrGRPCCorrupt, err)
	code, _ = requestPage(s, http.MethodGet, "/readyz/data_corruption")
	require.Equal(t, http.StatusServiceUnavailable, code)
	st, err := maintenance.Status(t.Context(), &pb.StatusRequest{})
	require.NoError(t, err)
	require.Len(t, st.Errors, 1)
	require.Contains(t, st.Errors[0], "CORRUPT")

	r, err := maintenance.Alarm(t.Context(), &pb.AlarmRequest{
		Action: pb.AlarmRequest_DEACTIVATE, MemberID: fakeVoter, Alarm: pb.AlarmType_CORRUPT,
	})
	require.NoError(t, err)
	require.Len(t, r.Alarms, 1)
	require.Empty(t, alarmsNow())
	_, err = kv.Put(t.Context(), &pb.PutRequest{Key: []byte("a")})
	require.NoError(t, err)

	store.mismatchedMembers = []uint64{fakeMember, fakeVoter}
	store.comparedMembers = store.mismatchedMembers
	s.newCorruptionMonitor().CompareMembers(t.Context())
	got = alarmsNow()
	require.Len(t, got, 1)
	require.Zero(t, got[0].MemberID, "without a majority, the alarm must name no single member")
}

// A write that reaches the quota raises the alarm. Requests that free space still work.
func TestQuota(t *testing.T) {
	store := newFakeStore()
	store.leader.Store(fakeMember)
	s, addr := serve(t, Config{QuotaBytes: 10_000}, store)
	store.onRecordsChanged = s.RecordsChanged
	cc := dial(t, addr)
	kv := pb.NewKVClient(cc)
	put := func() error {
		_, err := kv.Put(t.Context(), &pb.PutRequest{Key: []byte("a"), Value: make([]byte, 1000)})
		return err
	}
	health := func(query string) (int, string) { return requestPage(s, http.MethodGet, "/health"+query) }
	require.NoError(t, put())
	require.False(t, s.QuotaReached())
	store.bytes.Store(9000)
	requireRefusal(t, rpctypes.ErrGRPCNoSpace, put())
	require.True(t, s.QuotaReached())
	// The alarm stays until it is disarmed, even if there is space again.
	store.bytes.Store(0)
	requireRefusal(t, rpctypes.ErrGRPCNoSpace, put())
	_, err := kv.Txn(t.Context(), &pb.TxnRequest{Failure: []*pb.RequestOp{
		{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: []byte("a")}}},
	}})
	requireRefusal(t, rpctypes.ErrGRPCNoSpace, err)
	_, err = pb.NewLeaseClient(cc).LeaseGrant(t.Context(), &pb.LeaseGrantRequest{TTL: 5})
	requireRefusal(t, rpctypes.ErrGRPCNoSpace, err)
	for _, free := range []func() error{
		func() error {
			_, err := kv.DeleteRange(t.Context(), &pb.DeleteRangeRequest{Key: []byte("a")})
			return err
		},
		func() error { _, err := kv.Compact(t.Context(), &pb.CompactionRequest{Revision: 2}); return err },
		func() error {
			_, err := kv.Txn(t.Context(), &pb.TxnRequest{Success: []*pb.RequestOp{
				{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: &pb.DeleteRangeRequest{Key: []byte("a")}}},
			}})
			return err
		},
		func() error {
			_, err := pb.NewLeaseClient(cc).LeaseRevoke(t.Context(), &pb.LeaseRevokeRequest{ID: 5})
			return err
		},
	} {
		require.NoError(t, free())
	}
	code, body := health("")
	require.Equal(t, http.StatusServiceUnavailable, code)
	require.Contains(t, body, `"reason":"ALARM NOSPACE"`)
	code, _ = health("?exclude=NOSPACE")
	require.Equal(t, http.StatusOK, code)

	_, err = pb.NewMaintenanceClient(cc).Alarm(t.Context(), &pb.AlarmRequest{
		Action: pb.AlarmRequest_DEACTIVATE, MemberID: fakeMember, Alarm: pb.AlarmType_NOSPACE,
	})
	require.NoError(t, err)
	require.NoError(t, put())
}

// slowRecords is a store whose next read of records returns late.
type slowRecords struct {
	*fakeStore
	afterRead atomic.Pointer[func()]
}

func (s *slowRecords) Records(table string) (int64, map[string][]byte, error) {
	version, rows, err := s.fakeStore.Records(table)
	if fn := s.afterRead.Swap(nil); fn != nil {
		(*fn)()
	}
	return version, rows, err
}

// At startup, a member may run two loads of its alarms at once: the initial load, and one caused by a change
// of the alarms. The result of the older load must not replace that of the newer load.
func TestAlarmsLoadInOrder(t *testing.T) {
	store := &slowRecords{fakeStore: newFakeStore()}
	s, _ := serve(t, Config{}, store)
	loaded := make(chan struct{})
	store.afterRead.Store(new(func() {
		row := alarm.Alarm{Kind: alarm.NoSpace, Member: fakeMember}.Row()
		_, err := store.WriteRecords(t.Context(), alarm.Table, 0, []mvcc.RecordWrite{{Key: row, Value: []byte{}}})
		require.NoError(t, err)
		go func() {
			defer close(loaded)
			s.RecordsChanged(alarm.Table)
		}()
		select {
		case <-loaded:
		case <-clock.Real{}.After(100 * time.Millisecond): // simulates a slow read
		}
	}))
	s.RecordsChanged(alarm.Table)
	<-loaded
	require.True(t, s.Alarms.QuotaReached())
}

// Without a quorum, a request that raises an alarm blocks, and later requests wait behind it. Each waiting
// request must still return when its context ends.
func TestRaiseAlarmHonorsContext(t *testing.T) {
	s, _ := serve(t, Config{}, newFakeStore())
	s.Alarms.RaiseSem <- struct{}{}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	s.Alarms.Raise(ctx, alarm.Alarm{Kind: alarm.NoSpace, Member: fakeMember})
	require.False(t, s.Alarms.QuotaReached())
}

// A group's quota counts only the bytes that a transaction adds to that group.
func TestGroupQuotaCountsItsOwnBytes(t *testing.T) {
	const (
		event = "/registry/events/a/b"
		other = "other"
	)
	routes, err := route.Parse("events#events", "/registry")
	require.NoError(t, err)
	put := func(key string, size int) *pb.RequestOp {
		op := kvreq.Put(key)
		op.GetRequestPut().Value = make([]byte, size)
		return op
	}
	nested := func(inner ...*pb.RequestOp) *pb.RequestOp {
		return &pb.RequestOp{Request: &pb.RequestOp_RequestTxn{RequestTxn: &pb.TxnRequest{Success: inner}}}
	}
	storeFull := []alarm.Alarm{{Kind: alarm.NoSpace, Member: fakeMember}}
	for name, c := range map[string]struct {
		success, failure kvreq.Ops
		isRefused        bool
		alarms           []alarm.Alarm
	}{
		"much for another group": {success: kvreq.Ops{put(other, 20_000), put(event, 1)}},
		"only one branch runs":   {success: kvreq.Ops{put(other, 20_000), put(event, 6000)}, failure: kvreq.Ops{put(event, 6000)}},
		"the smaller branch":     {success: kvreq.Ops{put(other, 20_000)}, failure: kvreq.Ops{put(event, 10_000)}, isRefused: true},
		"nested puts add up":     {success: kvreq.Ops{put(event, 6000), nested(put(event+"2", 6000))}, isRefused: true},
		"the store counts all":   {success: kvreq.Ops{put(other, 45_000), put(event, 6000)}, isRefused: true, alarms: storeFull},
		"the group comes first":  {success: kvreq.Ops{put(event, 60_000)}, isRefused: true},
	} {
		t.Run(name, func(t *testing.T) {
			store := newFakeStore()
			s, addr := serve(t, Config{Routes: routes, QuotaBytes: 50_000, GroupQuotaBytes: map[string]int64{"events": 10_000}}, store)
			store.onRecordsChanged = s.RecordsChanged
			_, err := pb.NewKVClient(dial(t, addr)).Txn(testContext(t), &pb.TxnRequest{Success: c.success, Failure: c.failure})
			require.Equal(t, c.alarms, s.Alarms.Current.Load().List)
			require.Equal(t, c.isRefused, err != nil, "%v", err)
		})
	}
}

// A full group refuses only the writes that add to it, and raises no alarm.
func TestFullGroupLeavesOthersWritable(t *testing.T) {
	routes, err := route.Parse("events#events", "/registry")
	require.NoError(t, err)
	store := newFakeStore()
	s, addr := serve(t, Config{Routes: routes, GroupQuotaBytes: map[string]int64{"events": 1}}, store)
	store.onRecordsChanged = s.RecordsChanged
	conn := dial(t, addr)
	for range 2 {
		_, err = pb.NewKVClient(conn).Put(testContext(t), kvreq.PutOf("other"))
		require.NoError(t, err)
		_, err = pb.NewLeaseClient(conn).LeaseGrant(testContext(t), &pb.LeaseGrantRequest{TTL: 5})
		require.NoError(t, err)
		_, err = pb.NewKVClient(conn).Put(testContext(t), kvreq.PutOf("/registry/events/a/b"))
		requireRefusal(t, rpctypes.ErrGRPCNoSpace, err)
		require.Contains(t, fmt.Sprint(status.Convert(err).Details()), "the quota of group events")
		require.False(t, s.QuotaReached())
	}
}

// Raising or disarming an alarm has the timeout of other writes.
func TestAlarmChangeTimesOut(t *testing.T) {
	_, addr := serve(t, Config{RequestTimeout: time.Millisecond}, stalledRecords{newFakeStore()})
	_, err := pb.NewMaintenanceClient(dial(t, addr)).Alarm(testContext(t),
		&pb.AlarmRequest{Action: pb.AlarmRequest_ACTIVATE, Alarm: pb.AlarmType_NOSPACE, MemberID: 1})
	requireRPC(t, rpctypes.ErrGRPCTimeout, err)
}

// The server checks its quotas by itself, because the store also grows by writes through other members.
func TestQuotaIsMonitored(t *testing.T) {
	manual := clock.NewManual(time.Unix(1, 0))
	store := newFakeStore()
	raised := make(chan struct{})
	store.onRecordsChanged = func(string) { close(raised) }
	s := New(Config{QuotaBytes: 1000, Clock: manual}, store)
	t.Cleanup(s.Close)
	store.bytes.Store(2000)
	manual.Advance(s.cfg.ElectionTimeout)
	select {
	case <-raised:
	case <-testContext(t).Done():
		t.Fatal("no alarm was raised")
	}
}
