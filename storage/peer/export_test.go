package peer

// Connected reports whether there is a connection to a member.
func (t *Transport) Connected(id uint64) bool { return t.session(id) != nil }

// NumHandshakes returns the number of incoming connections that have not finished their handshake.
func (t *Transport) NumHandshakes() int { return t.entrance.NumPending() }
