package auth

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"sort"
	"strings"
)

// A right does not reach back, because the keys may have had another owner before. So each grant has a date: the store's
// revision at which it was made. It opens the state at that revision, and all later changes. A grant without a date,
// as etcd and older releases store it, opens all versions.

// emptyStoreRevision is the revision of a store that was never written to. A grant at this revision needs no date.
const emptyStoreRevision = 1

// DateGrants returns the writes with a date on each right to read that st lacks. Other rights keep their dates. It calls
// currentRevision only if there is such a right, and at most once.
func (st *State) DateGrants(writes []Write, currentRevision func() (int64, error)) ([]Write, error) {
	var revision int64
	var revisionErr error
	now := func() int64 {
		if revision == 0 && revisionErr == nil {
			revision, revisionErr = currentRevision()
		}
		if revision <= emptyStoreRevision {
			return 0
		}
		return revision
	}
	writes = slices.Clone(writes)
	for i, w := range writes {
		var err error
		switch {
		case w.Value == nil:
		case strings.HasPrefix(w.Key, userPrefix):
			var u User
			err = json.Unmarshal(w.Value, &u)
			var old grantSet
			if a := st.users.get(u.Name); a != nil {
				old = a.grantSet()
			}
			u.RolesSince = u.grantSet().dated(old, now)
			writes[i] = row(w.Key, &u)
		case strings.HasPrefix(w.Key, rolePrefix):
			var r Role
			err = json.Unmarshal(w.Value, &r)
			var old grantSet
			if role := st.roles.get(r.Name); role != nil {
				old = role.grantSet()
			}
			r.RangesSince = r.grantSet().dated(old, now)
			writes[i] = row(w.Key, &r)
		}
		if err != nil {
			return nil, fmt.Errorf("auth: cannot decode record %q: %w", w.Key, err)
		}
	}
	return writes, revisionErr
}

// A grantSet has the date of each role of a user, or of each readable range of a role. A missing date is 0.
type grantSet map[string]int64

func (u *User) grantSet() grantSet {
	set := grantSet{}
	for _, role := range u.Roles {
		if role != Root {
			set[role] = u.RolesSince[role]
		}
	}
	return set
}

func (r *Role) grantSet() grantSet {
	set := grantSet{}
	for _, p := range r.Permissions {
		if p.reads() {
			set[p.rangeName()] = r.RangesSince[p.rangeName()]
		}
	}
	return set
}

// dated fills in the missing dates, and returns the set without those that remain 0.
func (set grantSet) dated(old grantSet, now func() int64) grantSet {
	for name, since := range set {
		switch oldSince, isOld := old[name]; {
		case since != 0:
		case isOld:
			set[name] = oldSince
		default:
			set[name] = now()
		}
	}
	maps.DeleteFunc(set, func(_ string, since int64) bool { return since == 0 })
	return set
}

// A readGrant is a range that a user may read, and the store's revision at which that right began.
type readGrant struct {
	span
	since int64
}

// ReadableSince returns the oldest revision of the store at which the user may read [key, end), or 0 if there is no limit.
// It ignores the keys that the user must not read at all. An empty end selects a single key.
func (st *State) ReadableSince(user string, key, end []byte) int64 {
	a := st.users.get(user)
	if !st.enabled || a == nil || a.IsRoot() {
		return 0
	}
	r := st.rightsOf(a)
	// A user who may read everything below "/" is nobody's successor, and must be able to undo any accident.
	if r.read.contain([]byte("/"), []byte("0")) {
		return 0
	}
	wanted := spanOf(Permission{Key: key, End: end})
	var parts spans
	var dates []int64
	for _, g := range r.grants {
		if part, ok := g.intersect(wanted); ok {
			parts = append(parts, part)
			dates = append(dates, g.since)
		}
	}
	if len(parts) == 0 {
		return 0
	}
	// The grants are sorted by date. Find the last one that has added a key.
	all := slices.Clone(parts).merge()
	return dates[sort.Search(len(parts)-1, func(i int) bool { return slices.EqualFunc(slices.Clone(parts[:i+1]).merge(), all, span.equal) })]
}

func (s span) equal(t span) bool { return bytes.Equal(s.begin, t.begin) && bytes.Equal(s.end, t.end) }

// intersect returns the keys that are in both spans, and reports whether there are any.
func (s span) intersect(t span) (span, bool) {
	if bytes.Compare(t.begin, s.begin) > 0 {
		s.begin = t.begin
	}
	if s.end == nil || t.endsBefore(s.end) {
		s.end = t.end
	}
	return s, s.end == nil || bytes.Compare(s.begin, s.end) < 0
}
