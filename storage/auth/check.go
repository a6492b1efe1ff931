package auth

// Identity holds a caller's user name, and the auth revision at which the caller was authenticated. The zero Identity
// is anonymous.
type Identity struct {
	User     string
	Revision uint64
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
	a := st.users[identity.User]
	switch {
	case a == nil:
		return ErrPermissionDenied
	case a.IsRoot():
		return nil
	}
	read, written := st.permittedKeys(a)
	if write {
		read = written
	}
	if !read.contain(key, end) {
		return ErrPermissionDenied
	}
	return nil
}

// CheckAdmin returns an error unless the caller is an administrator. Like etcd, it ignores the caller's auth revision.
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
	if u := st.users[identity.User]; u != nil && u.HasRole(role) {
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
	case u.NoPassword:
		return nil, ErrNoPasswordUser
	}
	return u.Password, nil
}
