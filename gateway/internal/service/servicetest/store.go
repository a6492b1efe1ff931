package servicetest

import (
	"context"
	"maps"
	"sync"

	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// Store holds tables of records in memory. It has no keys and no leases.
type Store struct {
	// mu guards the fields below. No other lock is taken while it is held.
	mu       sync.Mutex
	rows     map[string]map[string][]byte
	versions map[string]int64
}

// NewStore returns a store whose tables are empty.
func NewStore() *Store {
	return &Store{rows: map[string]map[string][]byte{}, versions: map[string]int64{}}
}

// Records returns a copy of a table.
func (s *Store) Records(table string) (version int64, rows map[string][]byte, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.versions[table], maps.Clone(s.rows[table]), nil
}

// LinearizableRecords is the same as Records.
func (s *Store) LinearizableRecords(_ context.Context, table string) (version int64, rows map[string][]byte, err error) {
	return s.Records(table)
}

// AwaitRecords returns the version of a table.
func (s *Store) AwaitRecords(_ context.Context, table string) (version int64, err error) {
	version, _, err = s.Records(table)
	return version, err
}

// RecordChanges knows no changes.
func (*Store) RecordChanges(string, int64) (int64, []mvcc.RecordWrite, bool) { return 0, nil, false }

// WriteRecords changes a table, if it still has the given version.
func (s *Store) WriteRecords(_ context.Context, table string, version int64, writes []mvcc.RecordWrite) (now int64, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.versions[table] != version {
		return 0, evaluate.ErrRecordsChanged
	}
	if s.rows[table] == nil {
		s.rows[table] = map[string][]byte{}
	}
	for _, w := range writes {
		if w.Value == nil {
			delete(s.rows[table], w.Key)
		} else {
			s.rows[table][w.Key] = w.Value
		}
	}
	s.versions[table]++
	return version + 1, nil
}

// Revision implements service.Position.
func (*Store) Revision() int64 { return Revision }

// Term implements service.Position.
func (*Store) Term() uint64 { return Term }

// ReadIndex implements users.Store.
func (*Store) ReadIndex(context.Context) (int64, error) { return Revision, nil }

// Leader implements users.Store.
func (*Store) Leader() uint64 { return MemberID }

// LeaseKeys implements users.Store.
func (*Store) LeaseKeys(int64) ([][]byte, error) { return nil, nil }
