package auth

import (
	"bytes"
	"encoding/json"
	"slices"
)

// A Write sets one row of the auth table, or deletes the row if Value is nil.
type Write struct {
	Key   string
	Value []byte
}

// Each method below returns the rows to write, or an error. If nothing changes, it returns no rows.

// Enable enables authentication. secret must be a fresh random value.
func (st *State) Enable(secret []byte) ([]Write, error) {
	if st.enabled {
		return nil, nil
	}
	root := st.users.get(Root)
	switch {
	case root == nil:
		return nil, ErrRootUserNotExist
	case !root.IsRoot():
		return nil, ErrRootRoleNotExist
	}
	return []Write{row(metaKey, metaRow{Enabled: true, Revision: st.revision}), {secretKey, secret}}, nil
}

// Disable switches authentication off.
func (st *State) Disable() ([]Write, error) {
	if !st.enabled {
		return nil, nil
	}
	return []Write{row(metaKey, metaRow{Revision: st.revision + 1}), {Key: secretKey}}, nil
}

// SetSecret returns the write that sets the signing secret. secret must be a fresh random value.
func (st *State) SetSecret(secret []byte) []Write { return []Write{{secretKey, secret}} }

// AddUser adds a user with a password hash, or without a password.
func (st *State) AddUser(name string, hash []byte, noPassword bool) ([]Write, error) {
	switch {
	case name == "":
		return nil, ErrUserEmpty
	case st.users.get(name) != nil:
		return nil, ErrUserAlreadyExist
	}
	u := User{Name: name, NoPassword: noPassword, PasswordRevision: st.revision + 1}
	if !noPassword {
		u.Password = hash
	}
	return st.withNextRevision(userRow(&u)), nil
}

// DeleteUser deletes a user.
func (st *State) DeleteUser(name string) ([]Write, error) {
	if st.enabled && name == Root {
		return nil, ErrInvalidAuthMgmt
	}
	if _, err := st.User(name); err != nil {
		return nil, err
	}
	return st.withNextRevision(Write{Key: userPrefix + name}), nil
}

// ChangePassword sets a user's password. If the user has NoPassword set, the call only invalidates the user's tokens.
func (st *State) ChangePassword(name string, hash []byte) ([]Write, error) {
	old, err := st.User(name)
	if err != nil {
		return nil, err
	}
	u := *old
	u.Password = nil
	u.IsUnconfirmed = false
	u.PasswordRevision = st.revision + 1
	if !u.NoPassword {
		u.Password = hash
	}
	return st.withNextRevision(userRow(&u)), nil
}

// GrantRole gives a user a role.
func (st *State) GrantRole(name, role string) ([]Write, error) {
	old, err := st.User(name)
	switch {
	case err != nil:
		return nil, err
	case role != Root && st.roles.get(role) == nil:
		return nil, ErrRoleNotFound
	case old.HasRole(role):
		return nil, nil
	}
	u := *old
	u.Roles = append(slices.Clone(u.Roles), role)
	slices.Sort(u.Roles)
	if role == Root {
		u.PasswordRevision = st.revision + 1 // An older JSON Web Token must not become an administrator's.
	}
	return st.withNextRevision(userRow(&u)), nil
}

// RevokeRole removes a role from a user.
func (st *State) RevokeRole(name, role string) ([]Write, error) {
	if st.enabled && name == Root && role == Root {
		return nil, ErrInvalidAuthMgmt
	}
	u, err := st.User(name)
	if err != nil {
		return nil, err
	}
	if !u.HasRole(role) {
		return nil, ErrRoleNotGranted
	}
	return st.withNextRevision(userRow(st.withoutRole(u, role))), nil
}

// AddRole adds a role.
func (st *State) AddRole(name string) ([]Write, error) {
	switch {
	case name == "":
		return nil, ErrRoleEmpty
	case st.roles.get(name) != nil:
		return nil, ErrRoleAlreadyExist
	}
	return st.withNextRevision(roleRow(&Role{Name: name})), nil
}

// DeleteRole deletes a role, and revokes it from all users.
func (st *State) DeleteRole(name string) ([]Write, error) {
	if st.enabled && name == Root {
		return nil, ErrInvalidAuthMgmt
	}
	if st.roles.get(name) == nil {
		return nil, ErrRoleNotFound
	}
	writes := []Write{{Key: rolePrefix + name}}
	for _, a := range st.users.all {
		if a.HasRole(name) {
			writes = append(writes, userRow(st.withoutRole(&a.User, name)))
		}
	}
	return st.withNextRevision(writes...), nil
}

// GrantPermission adds a permission to a role, or changes the type of a permission that the role already has.
func (st *State) GrantPermission(role string, p *Permission) ([]Write, error) {
	switch {
	case p == nil:
		return nil, ErrPermissionNotGiven
	case !p.isValid():
		return nil, ErrInvalidAuthMgmt
	}
	old := st.roles.get(role)
	if old == nil {
		return nil, ErrRoleNotFound
	}
	return st.withNextRevision(roleRow(&Role{Name: role, Permissions: grant(old.Permissions, *p), RangesSince: old.RangesSince})), nil
}

// RevokePermission removes a role's permissions for exactly this range.
func (st *State) RevokePermission(role string, key, end []byte) ([]Write, error) {
	old := st.roles.get(role)
	if old == nil {
		return nil, ErrRoleNotFound
	}
	remaining := slices.DeleteFunc(slices.Clone(old.Permissions), func(p Permission) bool {
		return bytes.Equal(p.Key, key) && bytes.Equal(p.End, end)
	})
	if len(remaining) == len(old.Permissions) {
		return nil, ErrPermissionNotGranted
	}
	return st.withNextRevision(roleRow(&Role{Name: role, Permissions: remaining, RangesSince: old.RangesSince})), nil
}

// withNextRevision appends a write that increments the auth revision.
func (st *State) withNextRevision(writes ...Write) []Write {
	return append(writes, row(metaKey, metaRow{Enabled: st.enabled, Revision: st.revision + 1}))
}

// withoutRole returns a copy of u that lacks the given role, and whose tokens are invalid.
func (st *State) withoutRole(u *User, role string) *User {
	v := *u
	v.PasswordRevision = st.revision + 1
	v.Roles = slices.DeleteFunc(slices.Clone(u.Roles), func(r string) bool { return r == role })
	return &v
}

func userRow(u *User) Write { return row(userPrefix+u.Name, u) }
func roleRow(r *Role) Write { return row(rolePrefix+r.Name, r) }

func row(key string, record any) Write {
	value, err := json.Marshal(record)
	if err != nil {
		panic(err) // Cannot happen: a row contains only strings, bytes and numbers.
	}
	return Write{key, value}
}
