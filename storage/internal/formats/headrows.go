package formats

import (
	"context"
	"fmt"

	"github.com/pebbledash/pebbledash/storage/group"
)

// headRowPauseFactor is the pause after a batch of head rows, as a multiple of the batch's duration.
const headRowPauseFactor = 4

// OnRestored is called when a snapshot has replaced a group's rows, which may have an older format.
func (fm *Tracker) OnRestored() { fm.loaded.Notify() }

// AddHeadRows converts the keys that older releases have stored (storage/mvcc/head_row.go). Nothing waits for it.
func (fm *Tracker) AddHeadRows(ctx context.Context) {
	for ctx.Err() == nil {
		loaded := fm.loaded.Wait()
		for _, r := range fm.replicas.All {
			for more := fm.Level() >= group.HeadFormats; more && ctx.Err() == nil; {
				began := fm.env.Clock.Now()
				var err error
				if more, err = r.Store.AddHeadRows(); err != nil {
					fm.env.Fail(fmt.Errorf("member: cannot convert the keys of group %q to a newer format: %w", r.Name, err))
					return
				}
				if more {
					fm.env.Sleep(ctx, headRowPauseFactor*fm.env.Clock.Since(began))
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
// changes of a migration. It then lets the stores keep running counts. readIndex waits until this member has applied all
// acknowledged writes.
func (fm *Tracker) EnableRunningCounts(ctx context.Context, readIndex func(context.Context) (int64, error)) {
	for ctx.Err() == nil {
		loaded := fm.loaded.Wait()
		if fm.Level() < group.HeadFormats {
			select {
			case <-ctx.Done():
			case <-loaded:
			}
		} else if _, err := readIndex(ctx); err != nil {
			fm.env.Sleep(ctx, fm.env.ElectionTimeout())
		} else {
			for _, s := range fm.replicas.Stores() {
				s.EnableRunningCounts()
			}
			return
		}
	}
}
