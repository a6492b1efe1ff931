package kvsvc

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/gateway/internal/service/servicetest"
	"github.com/pebbledash/pebbledash/storage/alarm"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// growingStore has a size that the test sets. Its hooks may be nil.
type growingStore struct {
	Store
	tables           *servicetest.Store
	bytes, compacted int64
	onReadIndex      func(context.Context) error
	onCompactWait    func(rev int64)
}

func (s *growingStore) Bytes() int64     { return s.bytes }
func (s *growingStore) Compacted() int64 { return s.compacted }

func (s *growingStore) Records(table string) (int64, map[string][]byte, error) {
	return s.tables.Records(table)
}

func (s *growingStore) ReadIndex(ctx context.Context) (int64, error) {
	if s.onReadIndex == nil {
		return 0, nil
	}
	return 0, s.onReadIndex(ctx)
}

func (s *growingStore) CompactWait(_ context.Context, rev int64) error {
	if s.onCompactWait != nil {
		s.onCompactWait(rev)
	}
	return nil
}

// The store grows past a quota without a write of this member's clients.
func TestQuotaCountsWritesThroughOtherMembers(t *testing.T) {
	tables := servicetest.NewStore()
	store := &growingStore{tables: tables}
	s := New(servicetest.NewBase(t, tables), store, Config{QuotaBytes: 1000})
	monitor := &QuotaMonitor{writer: s.writer}
	alarmsAt := func(bytes int64) []alarm.Alarm {
		store.bytes = bytes
		monitor.checkGrowth(t.Context())
		s.Alarms.Load()
		return s.Alarms.Current.Load().List
	}
	want := alarm.Alarm{Kind: alarm.NoSpace, Member: servicetest.MemberID}

	_, err := tables.WriteRecords(t.Context(), member.MigrationTable, 0, []mvcc.RecordWrite{{Key: member.MigrationOn, Value: []byte("{}")}})
	require.NoError(t, err)
	require.Empty(t, alarmsAt(2000), "a migration may exceed the quota")
	_, err = tables.WriteRecords(t.Context(), member.MigrationTable, 1, []mvcc.RecordWrite{{Key: member.MigrationOn}})
	require.NoError(t, err)

	require.Empty(t, alarmsAt(999))
	store.onReadIndex = func(context.Context) error { store.bytes = 10; return nil }
	require.Empty(t, alarmsAt(2000), "the member was catching up with a compaction")
	store.onReadIndex = func(context.Context) error { return group.ErrTimeout }
	require.Empty(t, alarmsAt(2000))
	store.onReadIndex = nil
	store.onCompactWait = func(int64) { store.bytes = 10 }
	require.Empty(t, alarmsAt(2000), "the member was deleting compacted versions")
	store.onCompactWait = func(rev int64) { store.compacted = rev + 1 }
	require.Empty(t, alarmsAt(2000), "another compaction came meanwhile")
	store.onCompactWait = nil
	require.Equal(t, []alarm.Alarm{want}, alarmsAt(2000), "a failed check is repeated")
	_, err = s.Alarms.Change(t.Context(), false, want, nil)
	require.NoError(t, err)
	require.Empty(t, alarmsAt(2000), "nothing was written after the alarm was disarmed")
}
