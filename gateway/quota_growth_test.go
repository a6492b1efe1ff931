package gateway

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/alarm"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// The store grows past a quota without a write of this member's clients.
func TestQuotaCountsWritesThroughOtherMembers(t *testing.T) {
	for groupName, cfg := range map[string]Config{
		"":     {QuotaBytes: 1000},
		"core": {QuotaBytes: -1, GroupQuotaBytes: map[string]int64{"core": 1000}},
	} {
		manual := clock.NewManual(time.Unix(1, 0))
		cfg.Clock = manual
		store := newFakeStore()
		s := New(cfg, store)
		t.Cleanup(s.Close)
		store.onRecordsChanged = s.RecordsChanged
		quota := s.writer.quotaUses()[0]
		alarmsAt := func(bytes int64) []alarm.Alarm {
			store.bytes.Store(bytes)
			s.writer.checkGrowth(t.Context(), quota)
			return s.Alarms.Current.Load().List
		}
		want := alarm.Alarm{Kind: alarm.NoSpace, Member: fakeMember, Group: groupName}

		_, err := store.WriteRecords(t.Context(), member.MigrationTable, 0, []mvcc.RecordWrite{{Key: member.MigrationOn, Value: []byte("{}")}})
		require.NoError(t, err)
		require.Empty(t, alarmsAt(2000), "a migration may exceed the quota")
		_, err = store.WriteRecords(t.Context(), member.MigrationTable, 1, []mvcc.RecordWrite{{Key: member.MigrationOn}})
		require.NoError(t, err)

		require.Empty(t, alarmsAt(999))
		store.onReadIndex = func(context.Context) error { store.bytes.Store(10); return nil }
		require.Empty(t, alarmsAt(2000), "the member was catching up with a compaction")
		store.onReadIndex = func(context.Context) error { return group.ErrTimeout }
		require.Empty(t, alarmsAt(2000))
		store.onReadIndex = nil
		store.onCompactWait = func(int64) { store.bytes.Store(10) }
		require.Empty(t, alarmsAt(2000), "the member was deleting compacted versions")
		store.onCompactWait = func(rev int64) { store.compacted.Store(rev + 1) }
		require.Empty(t, alarmsAt(2000), "another compaction came meanwhile")
		store.onCompactWait = nil
		require.Equal(t, []alarm.Alarm{want}, alarmsAt(2000), "a failed check is repeated")
		_, err = s.Alarms.Change(t.Context(), false, want)
		require.NoError(t, err)
		require.Empty(t, alarmsAt(2000), "nothing was written after the alarm was disarmed")

		raised := make(chan struct{})
		store.onRecordsChanged = func(string) { close(raised) }
		manual.Advance(s.cfg.ElectionTimeout)
		select {
		case <-raised:
		case <-testContext(t).Done():
			t.Fatal("the server does not check its quotas by itself")
		}
	}
}
