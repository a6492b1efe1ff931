package gateway

import (
	"context"
	"crypto/tls"
	"io"
	"maps"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/pebbledash/pebbledash/gateway/internal/request"
	"github.com/pebbledash/pebbledash/gateway/internal/rpcerr"
	"github.com/pebbledash/pebbledash/gateway/internal/transport"
	"github.com/pebbledash/pebbledash/gateway/serving/connmux"
	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/backup"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/lease"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// fakeStore is a Store whose methods call hooks that the test sets. Without a hook, a method returns an empty result
// at fakeRevision.
type fakeStore struct {
	// aliveErr is the error that Alive returns.
	aliveErr error
	// compactWaitErr is the error that CompactWait and Defragment return.
	compactWaitErr error

	do     func(context.Context, evaluate.Op) (evaluate.Result, error)
	read   func(context.Context, evaluate.Op, bool) (evaluate.Result, error)
	stream func(context.Context, *evaluate.Range, func(...*mvccpb.KeyValue) error) (evaluate.Result, error)
	// extent is the size that the store reports for a long list.
	extent evaluate.Extent
	// streams counts the long lists that were read.
	streams atomic.Int64
	// onReadIndex simulates the wait for a quorum. If it is nil, a quorum is always available.
	onReadIndex func(context.Context) error
	leader      atomic.Uint64
	// leaderSilence is the result of LeaderSilence.
	leaderSilence atomic.Int64
	// learner makes this member a learner.
	learner atomic.Bool
	// onMemberChange is called before each change of the members or the leader.
	onMemberChange func(verb string, id uint64, urls ...string) error

	snapshot func(begin func(size int64) io.Writer) error
	// bytes is the size of the store, and of each group.
	bytes atomic.Int64

	// mismatchedMembers lists the members for which Compare reports a hash mismatch.
	mismatchedMembers []uint64
	// comparedMembers lists the members that Compare reports as compared.
	comparedMembers []uint64
	// missingMembers lists the members that Compare reports as missing.
	missingMembers []uint64
	// compareErrs, if set, supplies the error of each call of Compare.
	compareErrs chan error
	// compacted is the result of Compacted.
	compacted atomic.Int64

	// onRecordsChanged is called after each change of records.
	onRecordsChanged func(table string)
	recordsMu        sync.Mutex // guards the fields below
	tables           map[string]map[string][]byte
	versions         map[string]int
}

var (
	_ Store = (*fakeStore)(nil)
	_ Store = (*member.Member)(nil)
)

func (*fakeStore) Sight(context.Context, int64, time.Duration) error { return nil }

func (*fakeStore) Purges(int64) ([]member.RecordedPurge, error) { return nil, nil }

func (*fakeStore) FollowPurge(context.Context, member.RecordedPurge) error { return nil }

const (
	fakeCluster  = 0xc1
	fakeMember   = 0x3e
	fakeRevision = 7
	fakeTerm     = 3
	fakeVoter    = 0x3f
	fakeLearner  = 0x40
	fakeAdded    = 0x4d
)

func newFakeStore() *fakeStore {
	f := &fakeStore{}
	f.leader.Store(fakeMember)
	return f
}

func (f *fakeStore) Do(ctx context.Context, op evaluate.Op, checked evaluate.TableVersion) (evaluate.Result, error) {
	if version, _, _ := f.Records(checked.Table); version > checked.Version {
		return evaluate.Result{}, evaluate.ErrRecordsChanged
	}
	if f.do == nil {
		return evaluate.Result{Revision: fakeRevision}, nil
	}
	return f.do(ctx, op)
}

// NewWriteBatch returns a batch that accepts no write, so that every write reaches Do.
func (f *fakeStore) NewWriteBatch() member.WriteBatch { return member.WriteBatch{} }
func (f *fakeStore) ObserveWrite(*group.Proposal)     {}
func (f *fakeStore) ObserveAbandonedWrite()           {}
func (f *fakeStore) RequestProgress([]byte, int64)    {}
func (f *fakeStore) CanReadLocally() bool             { return true }
func (f *fakeStore) Checks() []member.Check           { return nil }

func (f *fakeStore) Alive([]byte) error { return f.aliveErr }

func (f *fakeStore) Read(ctx context.Context, op evaluate.Op, serializable bool, checked evaluate.TableVersion) (evaluate.Result, error) {
	res := evaluate.Result{Revision: fakeRevision}
	err := error(nil)
	if f.read != nil {
		res, err = f.read(ctx, op, serializable)
	}
	if version, _, _ := f.Records(checked.Table); version > checked.Version {
		err = evaluate.ErrRecordsChanged
	}
	return res, err
}

func (f *fakeStore) RangeStream(
	ctx context.Context, r *evaluate.Range, _ bool, _ evaluate.TableVersion, w *evaluate.Walk,
) (evaluate.Result, error) {
	if f.stream == nil {
		return evaluate.Result{Revision: fakeRevision}, nil
	}
	if w.Begin != nil {
		f.streams.Add(1)
		if err := w.Begin(f.extent); err != nil {
			return evaluate.Result{}, err
		}
	}
	return f.stream(ctx, r, func(kvs ...*mvccpb.KeyValue) error {
		for _, kv := range kvs {
			if err := w.Take(kv); err != nil {
				return err
			}
		}
		return nil
	})
}

func (f *fakeStore) ReadIndex(ctx context.Context) (int64, error) {
	if f.onReadIndex != nil {
		return fakeRevision, f.onReadIndex(ctx)
	}
	return fakeRevision, nil
}

func (f *fakeStore) Revision() int64  { return fakeRevision }
func (f *fakeStore) Closed() int64    { return fakeRevision }
func (f *fakeStore) Compacted() int64 { return f.compacted.Load() }

func (*fakeStore) AwaitCompacted(ctx context.Context, _ int64) error {
	<-ctx.Done()
	return ctx.Err()
}

func (f *fakeStore) Changes(context.Context, []byte, []byte, int64, int64, func(*mvccpb.Event) error) error {
	return nil
}

func (f *fakeStore) ChangesAt(int64) (each func(context.Context, func(*mvccpb.Event) error) error, done func(), err error) {
	return func(context.Context, func(*mvccpb.Event) error) error { return nil }, func() {}, nil
}

func (f *fakeStore) Previous([]byte, int64) (*mvccpb.KeyValue, error) { return nil, nil }

func (f *fakeStore) LeaseRenewBatch(_ context.Context, ids []int64) ([]int64, error) {
	if ids[0] != 1 {
		return []int64{0}, nil
	}
	return []int64{60}, nil
}

func (f *fakeStore) LimitMemory(func(context.Context) member.MemoryClaim) {}

func (f *fakeStore) LeaderSilence() time.Duration { return time.Duration(f.leaderSilence.Load()) }

func (f *fakeStore) LeaseTimeToLive(_ context.Context, id int64, keys bool) (member.LeaseInfo, error) {
	if id != 1 {
		return member.LeaseInfo{}, lease.ErrNotFound
	}
	info := member.LeaseInfo{ID: id, GrantedTTL: 60, TTL: 42}
	if keys {
		info.Keys = [][]byte{[]byte("k")}
	}
	return info, nil
}

func (f *fakeStore) LeaseKeys(id int64) ([][]byte, error) {
	if id != 1 {
		return nil, nil
	}
	return [][]byte{[]byte("k")}, nil
}

func (f *fakeStore) Leases(context.Context) ([]int64, error) { return []int64{1}, nil }

func (f *fakeStore) Status() member.Status {
	return member.Status{
		ClusterID: fakeCluster, MemberID: fakeMember, Leader: f.Leader(), Term: fakeTerm,
		Index: 11, AppliedIndex: 10, DBSize: 2000, IsLearner: f.IsLearner(),
	}
}

func (f *fakeStore) TimeOf(uint64) (time.Time, bool) { return clock.Real{}.Now(), true }
func (f *fakeStore) TokenKeys(uint64) [][]byte       { return [][]byte{[]byte("key")} }
func (f *fakeStore) SupportsTokenKeys() bool         { return true }

func (f *fakeStore) Leader() uint64  { return f.leader.Load() }
func (f *fakeStore) Term() uint64    { return fakeTerm }
func (f *fakeStore) IsLearner() bool { return f.learner.Load() }

func (f *fakeStore) changeMembers(verb string, id uint64, urls ...string) ([]member.Info, error) {
	if f.onMemberChange != nil {
		if err := f.onMemberChange(verb, id, urls...); err != nil {
			return nil, err
		}
	}
	return f.Members(), nil
}

func (f *fakeStore) MemberAdd(_ context.Context, urls []string, learner bool) (member.Info, []member.Info, error) {
	verb := "add"
	if learner {
		verb = "add learner"
	}
	members, err := f.changeMembers(verb, 0, urls...)
	added := member.Info{ID: fakeAdded, PeerURLs: urls, IsLearner: learner}
	return added, append(members, added), err
}

func (f *fakeStore) MemberRemove(_ context.Context, id uint64) ([]member.Info, error) {
	return f.changeMembers("remove", id)
}

func (f *fakeStore) MemberUpdate(_ context.Context, id uint64, urls []string) ([]member.Info, error) {
	return f.changeMembers("update", id, urls...)
}

func (f *fakeStore) MemberPromote(_ context.Context, id uint64) ([]member.Info, error) {
	return f.changeMembers("promote", id)
}

func (f *fakeStore) MoveLeader(_ context.Context, to uint64) error {
	_, err := f.changeMembers("move leader", to)
	return err
}

func (f *fakeStore) HashKV(_ context.Context, rev int64) (member.HashResult, error) {
	return member.HashResult{Hash: 5, Revision: fakeRevision, HashRevision: rev, CompactRevision: -1}, nil
}

func (f *fakeStore) Hash(context.Context) (uint32, int64, error) { return 5, fakeRevision, nil }

// Members returns this member, another voter and a learner.
func (f *fakeStore) Members() []member.Info {
	return []member.Info{
		{ID: fakeMember, Name: "m", PeerURLs: []string{"http://p:2380"}, ClientURLs: []string{"http://c:2379"}},
		{ID: fakeVoter, Name: "v", PeerURLs: []string{"http://q:2380"}, ClientURLs: []string{"http://d:2379"}},
		{ID: fakeLearner, PeerURLs: []string{"http://r:2380"}, IsLearner: true},
	}
}

func (f *fakeStore) Snapshot(_ context.Context, begin func(size int64) io.Writer) error {
	return f.snapshot(begin)
}

func (f *fakeStore) Checkpoint(context.Context) (*member.Checkpoint, error) {
	return nil, member.ErrTooManyBackups
}

func (f *fakeStore) WriteChanges(context.Context, backup.Mark, bool, io.Writer) error {
	return member.ErrDiverged
}

func (f *fakeStore) CheckMark(context.Context, backup.Mark) error { return member.ErrDiverged }

func (f *fakeStore) Versions(_ context.Context, r *member.VersionsRequest, begin func(*member.VersionsHead) error, emit func(*member.PastVersion) error) error {
	err := begin(&member.VersionsHead{Revision: fakeRevision, To: fakeRevision})
	if err == nil {
		err = emit(&member.PastVersion{Version: mvcc.Version{Key: r.Key, Rev: mvcc.Revision{Main: fakeRevision}, Tombstone: true}})
	}
	return err
}

func (f *fakeStore) Bytes() int64 { return f.bytes.Load() }

func (f *fakeStore) GroupBytes(mvcc.GroupID) int64 { return f.bytes.Load() }

func (f *fakeStore) Compare(ctx context.Context) (_ member.Comparison, err error) {
	if f.compareErrs != nil {
		select {
		case err = <-f.compareErrs:
		case <-ctx.Done():
			err = ctx.Err()
		}
	}
	return member.Comparison{Revision: fakeRevision, Different: f.mismatchedMembers, Compared: f.comparedMembers, Missing: f.missingMembers}, err
}

func (f *fakeStore) Records(table string) (int64, map[string][]byte, error) {
	f.recordsMu.Lock()
	defer f.recordsMu.Unlock()
	return int64(f.versions[table]), maps.Clone(f.tables[table]), nil
}

func (f *fakeStore) LinearizableRecords(_ context.Context, table string) (int64, map[string][]byte, error) {
	return f.Records(table)
}

func (f *fakeStore) AwaitRecords(_ context.Context, table string) (int64, error) {
	version, _, err := f.Records(table)
	return version, err
}

func (*fakeStore) RecordChanges(string, int64) (int64, []mvcc.RecordWrite, bool) {
	return 0, nil, false
}

func (f *fakeStore) WriteRecords(_ context.Context, table string, version int64, writes []mvcc.RecordWrite) (int64, error) {
	f.recordsMu.Lock()
	defer f.recordsMu.Unlock()
	if int64(f.versions[table]) != version {
		return 0, evaluate.ErrRecordsChanged
	}
	if f.tables == nil {
		f.tables = map[string]map[string][]byte{}
		f.versions = map[string]int{}
	}
	if f.tables[table] == nil {
		f.tables[table] = map[string][]byte{}
	}
	for _, w := range writes {
		if w.Value == nil {
			delete(f.tables[table], w.Key)
		} else {
			f.tables[table][w.Key] = w.Value
		}
	}
	f.versions[table]++
	if f.onRecordsChanged != nil {
		// Release the lock, because f.onRecordsChanged reads the table.
		f.recordsMu.Unlock()
		f.onRecordsChanged(table)
		f.recordsMu.Lock()
	}
	return version + 1, nil
}

func (f *fakeStore) LinearizableMembers(context.Context) ([]member.Info, error) {
	return f.Members(), nil
}

func (f *fakeStore) CompactWait(context.Context, int64) error { return f.compactWaitErr }

func (f *fakeStore) Defragment(context.Context) error { return f.compactWaitErr }

// serve serves store on a loopback port until the test ends. The prepare functions may change the server first.
func serve(tb testing.TB, cfg Config, store Store, prepare ...func(*Server)) (s *Server, addr string) {
	tb.Helper()
	return serveTLS(tb, cfg, nil, store, prepare...)
}

// serveTLS is like serve, but uses a TLS listener unless config is nil.
func serveTLS(tb testing.TB, cfg Config, config *tls.Config, store Store, prepare ...func(*Server)) (s *Server, addr string) {
	tb.Helper()
	s = New(cfg, store)
	for _, f := range prepare {
		f(s)
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(tb, err)
	if config != nil {
		l = tls.NewListener(l, connmux.ServerTLS(config))
	}
	served := make(chan error, 1)
	go func() { served <- s.Serve(l) }()
	tb.Cleanup(func() {
		s.Close()
		require.NoError(tb, <-served)
	})
	return s, l.Addr().String()
}

// dial connects to addr. Without opts the connection is plaintext.
func dial(tb testing.TB, addr string, opts ...grpc.DialOption) *grpc.ClientConn {
	tb.Helper()
	if len(opts) == 0 {
		opts = append(opts, grpc.WithTransportCredentials(insecure.NewCredentials()))
	}
	cc, err := grpc.NewClient(addr, opts...)
	require.NoError(tb, err)
	tb.Cleanup(func() { _ = cc.Close() })
	return cc
}

// testContext returns a context with a generous timeout. Only a call that hangs will time out.
func testContext(tb testing.TB) context.Context {
	tb.Helper()
	ctx, cancel := context.WithTimeout(tb.Context(), 3*time.Minute)
	tb.Cleanup(cancel)
	return ctx
}

// Short names for the tests of claims.
var (
	errAnswerTooLong = rpcerr.ErrAnswerTooLong
	toRange          = request.ToRange
)

// withEachPath runs test twice: with calls that are served in batches, and with a goroutine for each call.
func withEachPath(t *testing.T, test func(t *testing.T, choosePath func(*Server))) {
	t.Helper()
	t.Run("batches", func(t *testing.T) { test(t, func(*Server) {}) })
	t.Run("goroutines", func(t *testing.T) { test(t, disableBatches) })
}

// disableBatches gives each call a goroutine of its own.
func disableBatches(s *Server) {
	s.grpc.HandleBatch(func(calls []*transport.Call) {
		for _, c := range calls {
			c.Serve()
		}
	})
}
