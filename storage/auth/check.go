package auth

// Identity holds a caller's user name, and the auth revision at which the caller was authenticated. The zero Identity
// is anonymous.
type Identity struct {
	User     string
	Revision uint64
}

// CheckRange returns an error unless the caller may read [key, end). An empty end selects a single key.
func (st *State) CheckRange(who Identity, key, end []byte) error {
	return st.check(who, key, end, false)
}

// CheckPut returns an error unless the caller may write a key.
func (st *State) CheckPut(who Identity, key []byte) error { return st.check(who, key, nil, true) }

// CheckDelete returns an error unless the caller may delete [key, end). An empty end selects a single key.
func (st *State) CheckDelete(who Identity, key, end []byte) error {
	return st.check(who, key, end, true)
}

func (st *State) check(who Identity, key, end []byte, write bool) error {
	switch {
	case !st.enabled:
		return nil
	case who.Revision == 0:
		return ErrUserEmpty
	case who.Revision < st.revision:
		return ErrAuthOldRevision
	}
	a := st.users[who.User]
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
func (st *State) CheckAdmin(who Identity) error {
	if !st.enabled {
		return nil
	}
	if who.User == "" {
		return ErrUserEmpty
	}
	u, err := st.User(who.User)
	if err != nil {
		return err
	}
	if !u.IsRoot() {
		return ErrPermissionDenied
	}
	return nil
}

// CheckUser returns an error unless the caller is an administrator or the named user.
func (st *State) CheckUser(who Identity, name string) error {
	if name == who.User {
		return nil
	}
	return st.CheckAdmin(who)
}

// CheckRole returns an error unless the caller is an administrator or has the role.
func (st *State) CheckRole(who Identity, role string) error {
	if u := st.users[who.User]; u != nil && u.HasRole(role) {
		return nil
	}
	return st.CheckAdmin(who)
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
