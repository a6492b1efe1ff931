package peer

// Connected reports whether there is a connection to a member.
func (t *Transport) Connected(id uint64) bool { return t.session(id) != nil }
