package history

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// Each round of a scrub adds tables, however few versions it has. A slot needs only one table for each section (see
// keyRange.section). Its other tables are its surplus. Slots never share a table, so that each can be deleted whole.

const (
	// joinBytesPerTable is how much a join may rewrite for each table that it saves.
	joinBytesPerTable = 256 << 10
	// maxSurplus is the surplus that may gather where further tables are expected.
	maxSurplus = 16
)

// slotTables describes the tables that begin in one slot.
type slotTables struct {
	count    int
	bytes    uint64
	sections map[int]bool
}

// JoinTables rewrites the slots that have many small tables. It changes no versions.
func (st *Store) JoinTables(ctx context.Context) error {
	var bySlot map[slot]*slotTables
	var numOthers int
	err := st.do(func() (err error) {
		bySlot, numOthers, err = st.countTables()
		return err
	})
	if err != nil {
		return fmt.Errorf("history: cannot list the tables: %w", err)
	}
	// kube-apiserver compacts a version up to ten minutes after it was replaced.
	firstGrowing := slotOf(st.cfg.Clock.Now().Add(-slotSpan))
	var firstErr error
	for _, s := range slices.Sorted(maps.Keys(bySlot)) {
		tables := bySlot[s]
		surplus := tables.count - len(tables.sections)
		if surplus == 0 || (s >= firstGrowing && surplus < maxSurplus) {
			continue
		}
		if tables.bytes > uint64(surplus)*joinBytesPerTable || !st.hasSpace(tables.bytes) {
			continue
		}
		// Continue after a failure, so that one damaged slot does not let the others pile up.
		if err := st.joinSlot(ctx, s); err != nil && firstErr == nil {
			firstErr = fmt.Errorf("history: cannot join the tables of the period from %v: %w", s.begin(), err)
		}
		if ctx.Err() != nil {
			return ctx.Err()
		}
	}
	if numOthers <= maxSurplus {
		return firstErr
	}
	// Each flush leaves a table with the other kinds of rows.
	st.trimMu.Lock()
	defer st.trimMu.Unlock()
	return errors.Join(firstErr, st.do(func() error {
		return st.db.Compact(ctx, engine.AppendPrefix([]byte{tableCoverage}), engine.AppendPrefix([]byte{tableUsage + 1}))
	}))
}

// countTables describes the tables of each slot, and counts those that begin with another row than a version.
func (st *Store) countTables() (bySlot map[slot]*slotTables, numOthers int, err error) {
	all, err := st.db.Tables()
	if err != nil {
		return nil, 0, err
	}
	bySlot = map[slot]*slotTables{}
	ranges := st.classes.ranges()
	for _, table := range all {
		first, _, _, err := engine.SplitVersion(table.First)
		if err != nil || len(first) < slotPrefixLen || first[0] != tableVersions {
			numOthers++
			continue
		}
		s := slot(binary.BigEndian.Uint32(first[1:]))
		if s > slotOf(MaxTime) {
			continue // Only a damaged row can have this slot, which has no upper bound.
		}
		if bySlot[s] == nil {
			bySlot[s] = &slotTables{sections: map[int]bool{}}
		}
		tables := bySlot[s]
		tables.count++
		tables.bytes += table.Bytes
		tables.sections[ranges[ranges.indexOf(first[slotPrefixLen:])].section] = true
	}
	return bySlot, numOthers, nil
}

func (st *Store) joinSlot(ctx context.Context, s slot) error {
	st.trimMu.Lock()
	defer st.trimMu.Unlock()
	return st.do(func() error {
		st.writeMu.Lock()
		defer st.writeMu.Unlock()
		lower, upper := s.bounds()
		return st.rewriteLocked(ctx, engine.Range{Lower: lower, Upper: upper}, func(_ *mvcc.Version, row []byte) ([]byte, bool) {
			return row, true
		})
	})
}

// noteIngested makes Run join tables early if they arrive quickly. REQUIRES: st.writeMu is held.
func (st *Store) noteIngested(numTables int) {
	if st.numNewTables += numTables; st.numNewTables < maxSurplus {
		return
	}
	st.numNewTables = 0
	select {
	case st.manyNewTables <- struct{}{}:
	default:
	}
}
