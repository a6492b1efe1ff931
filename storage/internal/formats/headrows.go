package formats

import (
	"context"
	"fmt"

	"github.com/pebbledash/pebbledash/storage/group"
)

// headRowPauseFactor is the pause after a batch of head rows, as a multiple of the batch's duration.
const headRowPauseFactor = 4

// AddHeadRows converts the keys that older releases have stored (storage/mvcc/head_row.go). Nothing waits for it.
func (fm *Tracker) AddHeadRows(ctx context.Context) {
	for ctx.Err() == nil {
		loaded := fm.Loaded.Wait()
		for _, r := range fm.Replicas.All {
			for more := fm.Level() >= group.HeadFormats; more && ctx.Err() == nil; {
				began := fm.Clock.Now()
				var err error
				if more, err = r.Store.AddHeadRows(); err != nil {
					fm.Fail(fmt.Errorf("member: cannot convert the keys of group %q to a newer format: %w", r.Name, err))
					return
				}
				if more {
					fm.Sleep(ctx, headRowPauseFactor*fm.Clock.Since(began))
				}
			}
		}
		select {
		case <-ctx.Done():
		case <-loaded:
		}
	}
}

// EnableRunningCounts waits until every group has applied the entries of older format levels, which do not mark the
// changes of a migration. It then lets the stores keep running counts.
func (fm *Tracker) EnableRunningCounts(ctx context.Context) {
	for ctx.Err() == nil {
		loaded := fm.Loaded.Wait()
		if fm.Level() < group.HeadFormats {
			select {
			case <-ctx.Done():
			case <-loaded:
			}
		} else if _, err := fm.ReadIndex(ctx); err != nil {
			fm.Sleep(ctx, fm.ElectionTimeout())
		} else {
			for _, s := range fm.Replicas.Stores() {
				s.EnableRunningCounts()
			}
			return
		}
	}
}
