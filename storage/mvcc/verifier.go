package mvcc

import (
	"context"
	"errors"
	"fmt"
	"math"

	"github.com/pebbledash/pebbledash/storage/engine"
)

// Rows holds the row counts that Verify returns.
type Rows struct {
	// Keys counts the live keys.
	Keys int64
	// Versions counts all stored versions, including tombstones.
	Versions int64
	// Tombstones counts the stored deletions.
	Tombstones int64
	// Attached counts the keys with a lease.
	Attached int64
	// Leases counts the leases.
	Leases int64
	// Records is the number of rows of cluster data, such as users and alarms (see records.go).
	Records int64
	// Bytes is the total size of the stored versions. Verify reports damage if Store.Bytes returns a different size.
	Bytes int64
}

// verifier holds the state of one call of Verify. Its methods pass damage to onDamage and continue. They return an
// error only if a read fails.
type verifier struct {
	*Store
	ctx      context.Context
	ownsKey  func(key []byte) bool
	onDamage func(damage string)
	rows     Rows
	steps    int
	// compacted is the revision of the core group's last compaction.
	compacted int64
	// isAheadOfCore is set if this group has applied a multi-group change that is not yet in core's state on disk.
	isAheadOfCore bool
	// isInconclusive is set if a key's versions have a gap, and we cannot tell whether it is damage. Gaps are allowed
	// up to the compacted revision. But if core's state lags behind this group, the compacted revision is unknown.
	isInconclusive bool
	// revsFound counts the versions that have their row in the revision index (an 'r' row).
	revsFound int64
	// attachFound counts the leased keys that have their row in the lease index (an 'a' row).
	attachFound int64
	keyBuf      []byte

	// key is the user key whose versions are being checked, newest first.
	key []byte
	// newer is the previously checked version. A key's versions are checked newest first.
	newer version
	// headRow is the last head row.
	headRow headRow
}

type version struct {
	Head
	rev       Revision
	tombstone bool
}

// ErrPartlyApplied means that the member stopped partway through applying a large change or a multi-group change. The
// member finishes the change after its next start.
var ErrPartlyApplied = errors.New("mvcc: cannot verify the data while a change is only partly applied; " +
	"start the member to finish the change, then stop the member and try again")

// Verify checks all rows against the package's invariants, and calls onDamage for each violation. It returns an error,
// such as [ErrPartlyApplied], only if it cannot finish the check.
//
// ownsKey reports whether a key belongs to the group. The store must not change during the call.
func (s *Store) Verify(ctx context.Context, ownsKey func(key []byte) bool, onDamage func(damage string)) (Rows, error) {
	if s.partlyAppliedRev > s.applied.Revision || len(s.pending()) > 0 {
		return Rows{}, ErrPartlyApplied
	}
	v := &verifier{Store: s, ctx: ctx, ownsKey: ownsKey, onDamage: onDamage}
	// Ignore an error here. Damage in the core group is reported when that group is verified.
	if core, err := Open(s.db, CoreGroup); err == nil {
		v.compacted = core.DecidedCompaction()
		v.isAheadOfCore = s.applied.Completed > core.applied.Index
	}
	revRows := int64(0)
	attachRows := int64(0)
	for _, step := range []func() error{
		v.checkTableIDs,
		func() error { return v.table(tableData, v.dataRow) },
		func() error { return v.table(tableRevs, func(_, _ []byte) error { revRows++; return nil }) },
		func() error { return v.table(tableAttach, func(_, _ []byte) error { attachRows++; return nil }) },
		func() error {
			// Look for rows of the revision index that have no stored version. Skip the search if dataRow has already
			// found a version for every row of the index.
			if revRows == v.revsFound {
				return nil
			}
			return v.table(tableRevs, v.revsRow)
		},
		func() error {
			if attachRows == v.attachFound {
				return nil
			}
			return v.table(tableAttach, v.attachRow)
		},
		v.checkSmallTables,
	} {
		if err := step(); err != nil {
			return v.rows, err
		}
	}
	if counted := s.Bytes(); counted != v.rows.Bytes {
		v.damage("the stored versions total %d bytes, but the group's size counter says %d", v.rows.Bytes, counted)
	}
	if v.isInconclusive {
		return v.rows, ErrPartlyApplied
	}
	return v.rows, nil
}

func (v *verifier) damage(format string, args ...any) { v.onDamage(fmt.Sprintf(format, args...)) }

func (v *verifier) check() error {
	if v.steps++; v.steps%stepsPerCheck == 0 {
		return v.ctx.Err()
	}
	return nil
}

// table calls fn for every row of the given table. It reports a row with an invalid key as damage, and skips it.
func (v *verifier) table(table byte, fn func(key, row []byte) error) error {
	lower, upper := v.group.bounds(table)
	return v.each(lower, upper, func(key, row []byte) error {
		if err := v.check(); err != nil {
			return err
		}
		if err := v.group.checkKey(key); err != nil {
			v.damage("%v", err)
			return nil
		}
		return fn(key, row)
	})
}

// checkTableIDs checks that each of the group's rows belongs to a known table.
func (v *verifier) checkTableIDs() error {
	lower, upper := v.group.span()
	it, err := v.db.NewIter(&engine.IterOptions{LowerBound: lower, UpperBound: upper})
	if err != nil {
		return fmt.Errorf("mvcc: cannot read the group's rows to verify them: %w", err)
	}
	defer func() { _ = it.Close() }()
	for ok := it.First(); ok; {
		key := it.Key()
		if len(key) <= tablePrefixLen {
			v.damage("row %x belongs to no table", key)
			ok = it.Next()
			continue
		}
		if !isKnownTable(key[tablePrefixLen-1]) {
			v.damage("unknown table %q", key[tablePrefixLen-1])
		}
		// Skip to the next table. Adding 1 to the table ID cannot overflow, because the iterator excludes table 0xff.
		_, next := v.group.bounds(key[tablePrefixLen-1])
		ok = it.SeekGE(next)
	}
	if err := it.Error(); err != nil {
		return fmt.Errorf("mvcc: cannot check the database for unknown key prefixes: %w", err)
	}
	return nil
}

func (v *verifier) dataRow(key, row []byte) error {
	if isHeadRow(key) {
		if err := v.headRow.decode(row); err != nil {
			v.damage("key %q: %v", engine.Prefix(key)[tablePrefixLen:], err)
		}
		return nil
	}
	user, rev, err := splitDataKey(key)
	if err != nil {
		return err
	}
	cur := version{rev: rev, tombstone: len(row) == 0}
	first := v.rows.Versions == 0 || string(v.key) != string(user)
	v.rows.Versions++
	v.rows.Bytes += versionBytes(user, len(row))
	if first {
		v.key = append(v.key[:0], user...)
		if !v.ownsKey(user) {
			v.damage("key %q belongs to another group", user)
		}
	}
	if rev.Main > v.applied.Revision {
		v.damage("key %q has a version at revision %d, above the group's revision %d", user, rev.Main, v.applied.Revision)
	}
	if cur.tombstone {
		v.rows.Tombstones++
	} else if cur.Head, _, err = splitRecord(row, rev.Main); err != nil {
		v.damage("key %q at revision %d: %v", user, rev.Main, err)
		cur.Head = Head{}
	} else if !cur.consistent() {
		v.damage("key %q at revision %d has inconsistent metadata: version %d, create revision %d", user, rev.Main, cur.Version, cur.Create)
	}
	if v.headRow.describes(rev) && v.headRow.Head != cur.Head {
		v.damage("key %q at revision %d differs from the copy of its metadata", user, rev.Main)
	}
	switch {
	case !first:
		v.checkPredecessor(cur)
	case !cur.tombstone:
		v.rows.Keys++
		if err := v.attachment(user, cur.Lease); err != nil {
			return err
		}
	}
	v.newer = cur
	return v.checkHasRevsRow(user, rev)
}

// consistent reports whether the version's create revision, mod revision and version number agree with each other.
func (v *version) consistent() bool {
	return v.Create > 0 && v.Version > 0 && v.Create <= v.Mod &&
		(v.Version == 1) == (v.Create == v.Mod) && v.Version-1 <= v.Mod-v.Create
}

// checkPredecessor checks that two consecutive versions of a key fit together. The later version is in v.newer.
func (v *verifier) checkPredecessor(older version) {
	newer := v.newer
	if (older.Mod == 0 && !older.tombstone) || (newer.Mod == 0 && !newer.tombstone) {
		return // One of the two versions cannot be decoded. dataRow has already reported that.
	}
	at := func(problem string) {
		if v.isAheadOfCore {
			// Core's state is out of date, so it may lack a compaction that covers these versions. Versions up to the
			// compacted revision may have gaps, so we cannot tell whether this mismatch is damage.
			v.isInconclusive = true
			return
		}
		v.damage("key %q at revision %d %s (the previous version is at revision %d)", v.key, newer.rev.Main, problem, older.rev.Main)
	}
	switch {
	case newer.rev.Main <= v.compacted:
		// Allow gaps at or below the compacted revision, where a migration from another cluster can leave out versions.
	case newer.tombstone && older.tombstone:
		at("is deleted twice")
	case newer.tombstone:
	case older.tombstone:
		if newer.Version != 1 {
			at(fmt.Sprintf("is version %d, but must be version 1 after a deletion", newer.Version))
		}
	case newer.Create != older.Create || newer.Version != older.Version+1:
		at(fmt.Sprintf("has version %d and create revision %d, but should have version %d and create revision %d",
			newer.Version, newer.Create, older.Version+1, older.Create))
	}
}

// has reports whether a row exists. If the row exists and fn is not nil, fn is called with the row.
func (v *verifier) has(key []byte, fn func(row []byte)) (bool, error) {
	row, closer, err := v.db.Get(key)
	if errors.Is(err, engine.ErrNotFound) {
		return false, nil
	}
	if err != nil {
		return false, fmt.Errorf("mvcc: cannot read a row during verification: %w", err)
	}
	if fn != nil {
		fn(row)
	}
	return true, closer.Close()
}

// checkHasRevsRow checks that the revision index maps rev to the given key.
func (v *verifier) checkHasRevsRow(user []byte, rev Revision) error {
	v.keyBuf = v.group.revsKey(v.keyBuf[:0], rev)
	found, err := v.has(v.keyBuf, func(row []byte) {
		if string(row) == string(user) {
			v.revsFound++
		} else {
			v.damage("the index maps revision %d.%d to key %q, but the revision belongs to key %q", rev.Main, rev.Sub, row, user)
		}
	})
	if err == nil && !found {
		v.damage("revision %d.%d of key %q is not in the index of revisions", rev.Main, rev.Sub, user)
	}
	return err
}

// attachment checks that a key with a lease is in the lease index.
func (v *verifier) attachment(user []byte, lease int64) error {
	if lease == 0 {
		return nil
	}
	v.rows.Attached++
	v.keyBuf = v.group.attachKey(v.keyBuf[:0], lease, user)
	found, err := v.has(v.keyBuf, nil)
	if found {
		v.attachFound++
	} else if err == nil {
		v.damage("key %q has lease %016x, but is missing from the lease index", user, uint64(lease))
	}
	return err
}

// revsRow checks that an entry of the revision index (an 'r' row) refers to a stored version (a 'k' row).
func (v *verifier) revsRow(key, user []byte) error {
	rev, err := splitRevsKey(key)
	if err != nil {
		v.damage("%v", err)
		return nil
	}
	if rev.Main <= 0 || rev.Main == math.MaxInt64 {
		v.damage("the revision index contains the invalid revision %d.%d", rev.Main, rev.Sub)
		return nil
	}
	v.keyBuf = v.group.dataKey(v.keyBuf[:0], user, rev)
	found, err := v.has(v.keyBuf, nil)
	if err == nil && !found {
		v.damage("revision %d.%d of key %q is in the index, but its data is missing", rev.Main, rev.Sub, user)
	}
	return err
}

// attachRow checks that an entry of the lease index (an 'a' row) matches the newest version of its key.
func (v *verifier) attachRow(key, _ []byte) error {
	if len(key) < tablePrefixLen+9 {
		v.damage("a row that attaches a key to a lease is malformed: %x", key)
		return nil
	}
	lease, user := splitAttachKey(key)
	switch h, live, err := v.Head(user); {
	case err != nil:
		v.damage("cannot read key %q, which is attached to lease %016x: %v", user, uint64(lease), err)
	case !live || h.Lease != lease:
		v.damage("the lease index lists key %q under lease %016x, but the key does not have that lease", user, uint64(lease))
	}
	return nil
}

// checkSmallTables checks the tables that hold no client keys.
func (v *verifier) checkSmallTables() error {
	reportDamage := func(err error) error {
		if err != nil {
			v.damage("%v", err)
		}
		return nil
	}
	skipRow := func(_, _ []byte) error { return nil }
	for _, t := range []struct {
		table    byte
		checkRow func(key, row []byte) error
	}{
		{tableMember, func(key, _ []byte) error { _, err := splitMemberKey(key); return err }},
		{tableJoin, func(key, _ []byte) error { _, _, err := splitJoinKey(key); return err }},
		{tableMeta, skipRow},
		{tableStaged, skipRow},
		{tableTime, func(key, row []byte) error { _, err := splitTime(key, row); return err }},
		{tableLease, func(key, row []byte) error {
			v.rows.Leases++
			_, err := splitLeaseKey(key)
			if err == nil {
				_, _, err = splitLease(row)
			}
			return err
		}},
	} {
		if err := v.table(t.table, func(key, row []byte) error { return reportDamage(t.checkRow(key, row)) }); err != nil {
			return err
		}
	}
	err := v.RecordTables(func(t RecordTable) { v.rows.Records += t.Records })
	return errors.Join(reportDamage(err), v.ctx.Err())
}
