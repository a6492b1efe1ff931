package auth

// Identity holds a caller's user name, and the auth revision at which the caller was authenticated. The zero Identity
// is anonymous.
type Identity struct {
	User     string
	Revision uint64
}

// CheckToken returns an error unless a token with this identity is still good for any request. An administrator's token
// survives changes of other users and of roles, so that one login is enough to set them up.
func (st *State) CheckToken(identity Identity) error {
	if identity.Revision == st.revision {
		return nil
	}
	// A revision from the future may stem from before a restore, and would outlive the next changes of the password.
	if u := st.users.get(identity.User); u != nil && u.IsRoot() && u.PasswordRevision <= identity.Revision && identity.Revision < st.revision {
		return nil
	}
	return ErrAuthOldRevision
}

// CheckRange returns an error unless the caller may read [key, end). An empty end selects a single key.
func (st *State) CheckRange(identity Identity, key, end []byte) error {
	return st.check(identity, key, end, false)
}

// CheckPut returns an error unless the caller may write a key.
func (st *State) CheckPut(identity Identity, key []byte) error {
	return st.check(identity, key, nil, true)
}

// CheckDelete returns an error unless the caller may delete [key, end). An empty end selects a single key.
func (st *State) CheckDelete(identity Identity, key, end []byte) error {
	return st.check(identity, key, end, true)
}

func (st *State) check(identity Identity, key, end []byte, write bool) error {
	switch {
	case !st.enabled:
		return nil
	case identity.Revision == 0:
		return ErrUserEmpty
	case identity.Revision < st.revision:
		return ErrAuthOldRevision
	}
	a := st.users.get(identity.User)
	switch {
	case a == nil:
		return ErrPermissionDenied
	case a.IsRoot():
		return nil
	}
	r := st.rightsOf(a)
	permitted := r.read
	if write {
		permitted = r.write
	}
	if !permitted.contain(key, end) {
		return ErrPermissionDenied
	}
	return nil
}

// CheckAdmin returns an error unless the caller is an administrator. [State.CheckToken] checks the auth revision.
func (st *State) CheckAdmin(identity Identity) error {
	if !st.enabled {
		return nil
	}
	if identity.User == "" {
		return ErrUserEmpty
	}
	u, err := st.User(identity.User)
	if err != nil {
		return err
	}
	if !u.IsRoot() {
		return ErrPermissionDenied
	}
	return nil
}

// CheckUser returns an error unless the caller is an administrator or the named user.
func (st *State) CheckUser(identity Identity, name string) error {
	if name == identity.User {
		return nil
	}
	return st.CheckAdmin(identity)
}

// CheckRole returns an error unless the caller is an administrator or has the role.
func (st *State) CheckRole(identity Identity, role string) error {
	if u := st.users.get(identity.User); u != nil && u.HasRole(role) {
		return nil
	}
	return st.CheckAdmin(identity)
}

// Credentials returns a user's password hash. It does not verify a password.
func (st *State) Credentials(name string) ([]byte, error) {
	if !st.enabled {
		return nil, ErrAuthNotEnabled
	}
	u, err := st.User(name)
	switch {
	case err != nil:
		return nil, ErrAuthFailed
	case u.IsUnconfirmed:
		return nil, ErrUnconfirmed
	case u.NoPassword:
		return nil, ErrNoPasswordUser
	}
	return u.Password, nil
}
