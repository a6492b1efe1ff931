package member

import (
	"context"

	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// Records calls [records.Cache.Get].
func (m *Member) Records(name string) (version int64, rows map[string][]byte, err error) {
	return m.records.Get(name)
}

// LinearizableRecords is like Records, but includes every change acknowledged before the call. Afterwards the other
// tables are as recent.
func (m *Member) LinearizableRecords(
	ctx context.Context, name string,
) (version int64, rows map[string][]byte, err error) {
	return m.seq.LatestRecords(ctx, name)
}

// AwaitRecords calls [link.Sequencer.AwaitRecords].
func (m *Member) AwaitRecords(ctx context.Context, name string) (version int64, err error) {
	return m.seq.AwaitRecords(ctx, name)
}

// RecordChanges calls [records.Cache.Changes].
func (m *Member) RecordChanges(name string, since int64) (version int64, writes []mvcc.RecordWrite, ok bool) {
	return m.records.Changes(name, since)
}
