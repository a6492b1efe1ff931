package auth

import (
	"bytes"
	"slices"
)

// The destination of a migration has a copy of its source's users and roles. The source lists its rules on request, but
// only a snapshot has its passwords. So a copy notes what it knows to be out of date, and refuses that.

// IsOutdated reports whether st is a copy that is known to differ from its source. It must then admit nobody.
func (st *State) IsOutdated() bool { return st.isOutdated }

// HasUnconfirmed reports whether a password may have changed at the source.
func (st *State) HasUnconfirmed() bool {
	for _, u := range st.users.all {
		if u.IsUnconfirmed {
			return true
		}
	}
	return false
}

// MarkOutdated returns the writes after which [State.IsOutdated] is true.
func (st *State) MarkOutdated() []Write {
	if st.isOutdated {
		return nil
	}
	return []Write{row(metaKey, metaRow{Enabled: st.enabled, Revision: st.revision, IsOutdated: true})}
}

// Adopt returns the writes that make a copy valid as it is, because it no longer has a source.
func (st *State) Adopt() (writes []Write) {
	if st.isOutdated {
		writes = append(writes, row(metaKey, metaRow{Enabled: st.enabled, Revision: st.revision}))
	}
	for _, a := range st.users.all {
		if u := a.User; u.IsUnconfirmed {
			u.IsUnconfirmed = false
			writes = append(writes, userRow(&u))
		}
	}
	return writes
}

// WithPasswords returns all rows of listed, which has the source's rules, and only those passwords that the source has just
// accepted. The other passwords are taken from st. They become unconfirmed if anything has changed, or mayHaveChanged is set.
func (st *State) WithPasswords(listed *State, mayHaveChanged bool) []Write {
	mayHaveChanged = mayHaveChanged || !st.hasSameRules(listed)
	if listed.revision == firstRevision && listed.users.len()+listed.roles.len() == 0 {
		return nil
	}
	rows := []Write{row(metaKey, metaRow{Enabled: listed.enabled, Revision: listed.revision})}
	for _, name := range listed.Roles() {
		role := listed.roles.get(name)
		if name == Root && st.roles.get(name) != nil {
			role = st.roles.get(name) // The source lists no stored permission of this role.
		}
		rows = append(rows, row(rolePrefix+name, role))
	}
	for _, name := range listed.Users() {
		u := listed.users.get(name).User
		switch old := st.users.get(name); {
		case !mayHaveChanged && !old.IsUnconfirmed:
			u = old.User
		case len(u.Password) > 0:
		case old != nil:
			u.Password = old.Password
			u.NoPassword = old.NoPassword
			u.IsUnconfirmed = true
		default:
			u.IsUnconfirmed = true
		}
		rows = append(rows, userRow(&u))
	}
	return rows
}

// hasSameRules reports whether both have the same auth revision, users, roles and permissions.
func (st *State) hasSameRules(other *State) bool {
	isSamePermission := func(p, q Permission) bool {
		return p.Type == q.Type && bytes.Equal(p.Key, q.Key) && bytes.Equal(p.End, q.End)
	}
	return st.revision == other.revision &&
		st.users.equal(&other.users, func(a, b *account) bool { return slices.Equal(a.Roles, b.Roles) }) &&
		st.roles.equal(&other.roles, func(a, b *Role) bool {
			return a.Name == Root || slices.EqualFunc(a.Permissions, b.Permissions, isSamePermission)
		})
}
