package member

import (
	"context"
	"fmt"

	"github.com/pebbledash/pebbledash/storage/group"
)

// headRowPauseFactor is the pause after a batch of head rows, as a multiple of the batch's duration.
const headRowPauseFactor = 4

// addHeadRows converts the keys that older releases have stored (storage/mvcc/head_row.go). Nothing waits for it.
func (fm *formats) addHeadRows(ctx context.Context) {
	for ctx.Err() == nil {
		loaded := fm.loaded.Wait()
		for _, r := range fm.backend.replicas {
			for more := fm.level() >= group.HeadFormats; more && ctx.Err() == nil; {
				began := fm.cfg.Clock.Now()
				var err error
				if more, err = r.store.AddHeadRows(); err != nil {
					fm.fail(fmt.Errorf("member: cannot convert the keys of group %q to a newer format: %w", r.name, err))
					return
				}
				if more {
					fm.sleep(ctx, headRowPauseFactor*fm.cfg.Clock.Since(began))
				}
			}
		}
		select {
		case <-ctx.Done():
		case <-loaded:
		}
	}
}

// enableRunningCounts waits until every group has applied the entries of older format levels, which do not mark the
// changes of a migration. It then lets the stores keep running counts.
func (m *Member) enableRunningCounts(ctx context.Context) {
	for ctx.Err() == nil {
		loaded := m.formats.loaded.Wait()
		if m.Formats() < group.HeadFormats {
			select {
			case <-ctx.Done():
			case <-loaded:
			}
		} else if _, err := m.ReadIndex(ctx); err != nil {
			m.sleep(ctx, m.cfg.electionTimeout())
		} else {
			for _, s := range m.backend.stores() {
				s.EnableRunningCounts()
			}
			return
		}
	}
}
