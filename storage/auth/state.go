package auth

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
)

// Table is the name of the table of users and roles. The name is part of the file format.
const Table = "auth"

// Root is the name of both the root role and the root user. The root role has all permissions. The root user
// must exist before authentication can be enabled.
const Root = "root"

// The keys of the table's rows. They are part of the file format, and should not be changed:
//
//	meta          a metaRow, written by the first change to the table
//	secret        a random value that is part of every simple token's signature;
//	              present while authentication is on
//	user/<name>   a User
//	role/<name>   a Role
const (
	metaKey    = "meta"
	secretKey  = "secret"
	userPrefix = "user/"
	rolePrefix = "role/"
)

// firstRevision is the auth revision of a State that was never changed.
const firstRevision = 1

// metaRow holds the global auth settings. The JSON forms of metaRow, User and Role are part of the file format.
type metaRow struct {
	Enabled  bool   `json:"enabled"`
	Revision uint64 `json:"revision"`
	// IsOutdated is set only during a migration; see [State.IsOutdated].
	IsOutdated bool `json:"outdated,omitempty"`
}

// User is the stored form of a user.
type User struct {
	Name string `json:"name"`
	// Password is a bcrypt hash. If it is empty, no password matches.
	Password []byte `json:"password,omitempty"`
	// NoPassword is set if the user can authenticate only by certificate.
	NoPassword bool `json:"no_password,omitempty"`
	// IsUnconfirmed is set if the password may have changed at the source of a migration. It is then refused.
	IsUnconfirmed bool `json:"unconfirmed,omitempty"`
	// Roles holds the names of the user's roles, sorted.
	Roles []string `json:"roles,omitempty"`
	// RolesSince has, by role, the store's revision at which the user got the role; see [State.DateGrants].
	RolesSince map[string]int64 `json:"granted,omitempty"`
	// PasswordRevision is the auth revision before which the user's tokens are invalid. It rises when the user is created,
	// gets a new password, loses a role, or gets the root role.
	PasswordRevision uint64 `json:"since"`
}

// IsRoot reports whether the user may do everything.
func (u *User) IsRoot() bool { return u.HasRole(Root) }

// HasRole reports whether the user has the given role.
func (u *User) HasRole(role string) bool {
	_, has := slices.BinarySearch(u.Roles, role)
	return has
}

// Role is a set of permissions.
type Role struct {
	Name string `json:"name"`
	// Permissions are sorted by key.
	Permissions []Permission `json:"permissions,omitempty"`
	// RangesSince has, by key range, the store's revision at which the role got the right to read it; see [State.DateGrants].
	RangesSince map[string]int64 `json:"granted,omitempty"`
}

// State holds the users, roles and permissions at one version of the auth table (see Table).
type State struct {
	version  int64
	enabled  bool
	revision uint64
	secret   string
	users    byName[account]
	roles    byName[Role]
	// rolesID is the same pointer in two States only if they have the same roles.
	rolesID *byte
	// deniesAll is set only by DenyAll.
	deniesAll  bool
	isOutdated bool
}

// account is a user with the merged permissions of all its roles. Successive States share it until the user changes.
type account struct {
	User
	// rights is nil before the first use.
	rights atomic.Pointer[rights]
}

// rights has the merged permissions of a user's roles.
type rights struct {
	// rolesID is State.rolesID of the roles that were merged.
	rolesID     *byte
	read, write spans
	// grants has the parts of read, oldest first.
	grants []readGrant
}

// Load builds a State from the auth table. It keeps no reference to rows.
func Load(version int64, rows map[string][]byte) (*State, error) {
	st := &State{version: version, revision: firstRevision}
	for key, value := range rows {
		if err := st.setRow(key, value); err != nil {
			return nil, err
		}
	}
	return st, nil
}

// After returns the State that the writes lead to, which has the given version. It decodes only the written rows, and keeps
// no reference to them.
//
// REQUIRES: !st.DeniesAll().
func (st *State) After(version int64, writes []Write) (*State, error) {
	next := *st
	next.version = version
	next.users = st.users.clone()
	next.roles = st.roles.clone()
	for _, w := range writes {
		if w.Value == nil {
			next.removeRow(w.Key)
		} else if err := next.setRow(w.Key, w.Value); err != nil {
			return nil, err
		}
	}
	return &next, nil
}

// setRow decodes a row into st, which must not be in use yet.
func (st *State) setRow(key string, value []byte) (err error) {
	name, isUser := strings.CutPrefix(key, userPrefix)
	role, isRole := strings.CutPrefix(key, rolePrefix)
	switch {
	case key == metaKey:
		var m metaRow
		err = json.Unmarshal(value, &m)
		st.setMeta(m)
	case key == secretKey:
		st.secret = string(value)
	case isUser:
		a := new(account)
		err = json.Unmarshal(value, &a.User)
		st.users.set(name, a)
	case isRole:
		r := new(Role)
		err = json.Unmarshal(value, r)
		st.roles.set(role, r)
		st.rolesID = new(byte)
	}
	if err != nil {
		return fmt.Errorf("auth: cannot decode stored record %q: %w", key, err)
	}
	return nil
}

// removeRow reverses setRow.
func (st *State) removeRow(key string) {
	name, isUser := strings.CutPrefix(key, userPrefix)
	role, isRole := strings.CutPrefix(key, rolePrefix)
	switch {
	case key == metaKey:
		st.setMeta(metaRow{Revision: firstRevision})
	case key == secretKey:
		st.secret = ""
	case isUser:
		st.users.remove(name)
	case isRole:
		st.roles.remove(role)
		st.rolesID = new(byte)
	}
}

func (st *State) setMeta(m metaRow) {
	st.enabled = m.Enabled
	st.revision = m.Revision
	st.isOutdated = m.IsOutdated
}

// Version returns the version of the auth table (see [Table]) from which st was loaded.
func (st *State) Version() int64 { return st.version }

// Enabled reports whether authentication is on.
func (st *State) Enabled() bool { return st.enabled }

// Revision returns the auth revision, which counts the changes to users, roles, permissions and passwords.
func (st *State) Revision() uint64 { return st.revision }

// User returns the named user, or ErrUserNotFound. The caller must not modify the result.
func (st *State) User(name string) (*User, error) {
	a := st.users.get(name)
	if a == nil {
		return nil, ErrUserNotFound
	}
	return &a.User, nil
}

// Users returns the users' names, sorted.
func (st *State) Users() []string { return st.users.names() }

// Role returns the named role, or ErrRoleNotFound. The root role always covers all keys. The caller must not modify the
// result.
func (st *State) Role(name string) (*Role, error) {
	r := st.roles.get(name)
	switch {
	case r == nil:
		return nil, ErrRoleNotFound
	case name == Root:
		return &Role{Name: Root, Permissions: []Permission{{Type: ReadWrite, Key: []byte{}, End: unboundedEnd}}}, nil
	}
	return r, nil
}

// Roles returns the roles' names, sorted.
func (st *State) Roles() []string { return st.roles.names() }

// rightsOf returns the keys that a user may read and write. It computes them on the first use after a change of the user, or
// of any role.
func (st *State) rightsOf(a *account) *rights {
	if r := a.rights.Load(); r != nil && r.rolesID == st.rolesID {
		return r
	}
	r := &rights{rolesID: st.rolesID}
	for _, name := range a.Roles {
		role := st.roles.get(name)
		if role == nil {
			continue
		}
		for _, p := range role.Permissions {
			if !p.isValid() {
				continue // An old etcd may have stored a permission with an empty key, which grants nothing.
			}
			s := spanOf(p)
			if p.reads() {
				r.read = append(r.read, s)
				r.grants = append(r.grants, readGrant{s, max(role.RangesSince[p.rangeName()], a.RolesSince[name])})
			}
			if p.Type == WriteOnly || p.Type == ReadWrite {
				r.write = append(r.write, s)
			}
		}
	}
	r.read = r.read.merge()
	r.write = r.write.merge()
	slices.SortFunc(r.grants, func(x, y readGrant) int { return cmp.Compare(x.since, y.since) })
	a.rights.Store(r)
	return r
}

// DenyAll returns a State that denies everything.
func DenyAll(version int64) *State {
	return &State{version: version, enabled: true, revision: firstRevision, deniesAll: true}
}

// DeniesAll reports whether st comes from [DenyAll], and so stands in for an unreadable auth table.
func (st *State) DeniesAll() bool { return st.deniesAll }

// IsSecret reports whether the named row of the auth table holds the secret that is used to sign tokens.
func IsSecret(row string) bool { return row == secretKey }

// NeedsSecret reports whether authentication is enabled but the signing secret is missing. This happens after a
// restore.
func (st *State) NeedsSecret() bool { return st.enabled && st.secret == "" }
