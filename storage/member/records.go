package member

import "context"

// Records calls [records.Cache.Get].
func (m *Member) Records(name string) (version int64, rows map[string][]byte, err error) {
	return m.records.Get(name)
}

// LinearizableRecords is like Records, but includes every change acknowledged before the call.
func (m *Member) LinearizableRecords(
	ctx context.Context, name string,
) (version int64, rows map[string][]byte, err error) {
	return m.seq.LatestRecords(ctx, name)
}
