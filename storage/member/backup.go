package member

import (
	"context"
	"io"

	"github.com/pebbledash/pebbledash/storage/backup"
)

// Checkpoint calls [export.Backups.Checkpoint].
func (m *Member) Checkpoint(ctx context.Context) (*Checkpoint, error) {
	return m.backups.Checkpoint(ctx)
}

// WriteChanges calls [export.Backups.WriteChanges].
func (m *Member) WriteChanges(ctx context.Context, after backup.Mark, allowGap bool, out io.Writer) error {
	return m.backups.WriteChanges(ctx, after, allowGap, out)
}

// CheckMark calls [export.Backups.CheckMark].
func (m *Member) CheckMark(ctx context.Context, mark backup.Mark) error {
	return m.backups.CheckMark(ctx, mark)
}

// Snapshot calls [export.Backups.Snapshot].
func (m *Member) Snapshot(ctx context.Context, begin func(size int64) io.Writer) error {
	return m.backups.Snapshot(ctx, begin)
}

// SumKeys calls [export.Backups.SumKeys].
func (m *Member) SumKeys(ctx context.Context) (uint64, error) {
	return m.backups.SumKeys(ctx)
}
