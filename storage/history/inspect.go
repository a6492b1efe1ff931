package history

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/pebbledash/pebbledash/storage/engine"
)

// OpenReadOnly opens a stopped member's history for reading. It returns fs.ErrNotExist if there is no history.
func OpenReadOnly(cfg Config) (*Store, error) {
	cfg.setDefaults()
	if _, err := cfg.FS.Stat(cfg.Dir); err != nil {
		return nil, err
	}
	st := newStore(cfg)
	err := st.do(func() (err error) {
		st.db, err = engine.OpenReadOnly(engine.ReadConfig{Dir: cfg.Dir, FS: cfg.FS, HasWAL: true, CacheBytes: cacheBytes, Fatal: st.breaker.Fatal})
		return err
	})
	if err != nil {
		return nil, err
	}
	if err := st.do(st.load); err != nil {
		return nil, errors.Join(err, st.Close())
	}
	return st, nil
}

// VerifyResult is the result of Verify.
type VerifyResult struct {
	Versions, Bytes int64
	// Disk is the size of the versions on disk.
	Disk uint64
	// Oldest is the time at which the history begins, rounded down to ten minutes. It is zero if the history is empty.
	Oldest time.Time
}

// Verify reads all rows, and reports any damage to the callback. It returns an error if a read fails.
//
// NB: after Verify returns ErrFailed, another goroutine may still run the callback.
func (st *Store) Verify(ctx context.Context, report func(damage string)) (VerifyResult, error) {
	var v VerifyResult
	err := st.do(func() error {
		if err := engine.CheckLevels(st.db); err != nil {
			return err
		}
		if err := st.verifyTables(report); err != nil {
			return err
		}
		steps := 0
		err := each(st.db, tableVersions, func(key, row []byte) error {
			at, version, err := splitRow(key, row)
			if err != nil {
				report(err.Error())
				return nil
			}
			if v.Versions == 0 {
				v.Oldest = at.begin()
			}
			v.Versions++
			v.Bytes += int64(len(version.Key) + len(row))
			if h := version.Head; !version.Tombstone && (h.Create <= 0 || h.Create > version.Rev.Main || h.Version <= 0) {
				report(fmt.Sprintf("key %q at revision %d has an impossible version (%d) or create revision (%d)", version.Key, version.Rev.Main, h.Version, h.Create))
			}
			if steps++; steps%stepsPerCheck == 0 {
				return ctx.Err()
			}
			return nil
		})
		if err == nil {
			err = each(st.db, tableUsage, func(key, row []byte) error {
				if _, _, err := splitUsage(key, row); err != nil {
					report(err.Error())
				}
				return nil
			})
		}
		if err == nil {
			v.Disk, err = st.diskUsage()
		}
		return err
	})
	if errors.Is(err, ErrFailed) {
		return VerifyResult{}, err // The function above may still be changing v.
	}
	return v, err
}

// verifyTables reports two kinds of damage: rows with an unknown key prefix, and stored revision intervals that overlap
// or are adjacent. Such intervals should have been merged.
func (st *Store) verifyTables(report func(damage string)) (err error) {
	it, err := st.db.NewIter(nil)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, it.Close()) }()
	for ok := it.First(); ok; {
		table := it.Key()[0]
		switch table {
		case tableCoverage, tableStartTimes, tableJournaled, tableUsage, tableVersions:
		default:
			report(fmt.Sprintf("unknown table %q", table))
		}
		ok = table < 0xff && it.SeekGE(engine.AppendPrefix([]byte{table + 1}))
	}
	for g, covered := range st.covered {
		for i := 1; i < len(covered); i++ {
			if covered[i].From <= covered[i-1].To {
				report(fmt.Sprintf("two of the history's revision intervals overlap or touch at revisions %d to %d "+
					"of group %d", covered[i].From, covered[i-1].To, g))
			}
		}
	}
	return it.Error()
}
