package sim

import (
	"bytes"
	"fmt"
	"slices"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/storage/evaluate"
)

// CheckEqual compares a store's whole content with the model, and returns an error if they differ.
func CheckEqual(t Target, m *Model) error {
	all := []byte{0}
	first := max(1, m.Compacted())
	if err := sameRevisions(t, m); err != nil {
		return err
	}
	if _, err := sameChanges(t, m, all, all, first, m.Revision()); err != nil {
		return err
	}
	for _, revision := range []int64{0, first, (first + m.Revision()) / 2} {
		r := &evaluate.Range{Key: all, End: all, Revision: revision}
		want, wantErr := m.Do(r)
		got, gotErr := t.Do(r)
		if err := checkSameAnswer(FormatResult(r, got, gotErr), FormatResult(r, want, wantErr)); err != nil {
			return err
		}
	}
	return sameLeases(t, m)
}

// checkSameAnswer returns an error if two answers are not the same.
func checkSameAnswer(got, want string) error {
	if got == want {
		return nil
	}
	return fmt.Errorf("sim: the answers differ\nstore: %s\nmodel: %s", got, want)
}

// sameRevisions checks that the store and the model have the same current revision and the same compacted revision.
func sameRevisions(t Target, m *Model) error {
	return checkSameAnswer(
		fmt.Sprintf("revision %d, compacted %d", t.Revision(), t.Compacted()),
		fmt.Sprintf("revision %d, compacted %d", m.Revision(), max(0, m.Compacted())))
}

// sameChanges checks that the store and the model have the same events for a key range in the revisions [from, to]. It
// also compares each event's PrevKv. It returns the number of events.
func sameChanges(t Target, m *Model, key, end []byte, from, to int64) (int, error) {
	want, wantErr := m.Changes(key, end, from, to)
	got, gotErr := t.Changes(key, end, from, to)
	if wantErr != nil || gotErr != nil {
		return 0, checkSameAnswer(FormatError(gotErr), FormatError(wantErr))
	}
	got = dropSuperseded(got, m.Compacted())
	if err := checkSameAnswer(FormatEvents(got, false), FormatEvents(want, false)); err != nil {
		return 0, err
	}
	for _, e := range want {
		kv, err := t.Previous(e.Kv.Key, e.Kv.ModRevision)
		if err != nil {
			return 0, fmt.Errorf("sim: cannot read the previous value for event %s: %w", FormatEvent(e, false), err)
		}
		if err := checkSameAnswer(FormatKV(kv), FormatKV(e.PrevKv)); err != nil {
			return 0, fmt.Errorf("wrong previous value for event %s: %w", FormatEvent(e, false), err)
		}
	}
	return len(want), nil
}

// dropSuperseded filters out the events that a compaction is free to remove. If a key was changed several times within
// the compacted revision, only the last of those events is kept.
func dropSuperseded(events []*mvccpb.Event, compacted int64) []*mvccpb.Event {
	var kept []*mvccpb.Event
	for i, e := range events {
		superseded := e.Kv.ModRevision == compacted && slices.ContainsFunc(events[i+1:], func(f *mvccpb.Event) bool {
			return f.Kv.ModRevision == compacted && bytes.Equal(f.Kv.Key, e.Kv.Key)
		})
		if !superseded {
			kept = append(kept, e)
		}
	}
	return kept
}

// sameLeases compares all leases, with their TTLs and keys.
func sameLeases(t Target, m *Model) error {
	ids, err := t.Leases()
	if err != nil {
		return err
	}
	slices.Sort(ids)
	if err := checkSameAnswer(fmt.Sprint("leases ", ids), fmt.Sprint("leases ", m.Leases())); err != nil {
		return err
	}
	for _, id := range ids {
		ttl, keys, err := t.Lease(id)
		wantTTL, wantKeys, wantErr := m.Lease(id)
		err = checkSameAnswer(
			fmt.Sprintf("lease %d: ttl %d, keys %q, %s", id, ttl, keys, FormatError(err)),
			fmt.Sprintf("lease %d: ttl %d, keys %q, %s", id, wantTTL, wantKeys, FormatError(wantErr)))
		if err != nil {
			return err
		}
	}
	return nil
}
