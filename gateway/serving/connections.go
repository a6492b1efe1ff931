package serving

import (
	"cmp"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"sync"
	"syscall"
)

// StaleConnection describes open connections that work only because their handshake preceded a change of the files.
type StaleConnection struct {
	// Client is the common name of the client's certificate, or else the client's host.
	Client string
	// Reason is the cause for which a new handshake might fail.
	Reason string
}

// connections tracks the accepted connections. The limits of the listeners bound its size.
type connections struct {
	mu sync.Mutex // guards the fields below. No other lock is taken while it is held
	// open maps each connection, below TLS, to its handshake.
	open map[net.Conn]*handshakeInfo
	// stale is the result of StaleConnections.
	stale []StaleConnection
}

// handshakeInfo holds the certificates of one handshake, each chain with the leaf first.
type handshakeInfo struct {
	client string
	// presented is the client's verified chain, or nil.
	presented []*x509.Certificate
	// served is this side's chain in DER.
	served [][]byte
	// sum is equal for handshakes of the same client with the same certificates.
	sum [sha256.Size]byte
}

// track notes a handshake until its connection is closed.
func (t *TLS) track(conn net.Conn, config *tls.Config, presented []*x509.Certificate) {
	h := &handshakeInfo{presented: presented}
	h.client, _, _ = net.SplitHostPort(conn.RemoteAddr().String()) // The host is empty for a Unix socket.
	var leaves []byte
	if len(presented) > 0 {
		h.client = cmp.Or(presented[0].Subject.CommonName, h.client)
		leaves = presented[0].Raw
	}
	h.served = config.Certificates[0].Certificate
	h.sum = sha256.Sum256(slices.Concat([]byte(h.client), leaves, h.served[0]))
	t.conns.mu.Lock()
	defer t.conns.mu.Unlock()
	if t.conns.open == nil {
		t.conns.open = map[net.Conn]*handshakeInfo{}
	}
	t.conns.open[conn] = h
}

// isOpen reports whether conn has a socket that this side has not closed. crypto/tls does not report the end of a connection.
func isOpen(conn net.Conn) bool {
	if outer, ok := conn.(interface{ NetConn() net.Conn }); ok {
		return isOpen(outer.NetConn())
	}
	socket, ok := conn.(syscall.Conn)
	if !ok {
		return false
	}
	raw, err := socket.SyscallConn()
	return err == nil && raw.Control(func(uintptr) {}) == nil
}

// list forgets the closed connections, and returns a copy of the others.
func (cs *connections) list() map[net.Conn]*handshakeInfo {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	maps.DeleteFunc(cs.open, func(conn net.Conn, _ *handshakeInfo) bool { return !isOpen(conn) })
	return maps.Clone(cs.open)
}

// StaleConnections returns the open connections that could not be made again, sorted. It lags by a few seconds.
func (t *TLS) StaleConnections() []StaleConnection {
	t.conns.mu.Lock()
	defer t.conns.mu.Unlock()
	return t.conns.stale
}

// maxLoggedStale limits the lines that one check logs about stale connections.
const maxLoggedStale = 16

// checkConnections judges the open connections by the current files, and logs those that have become stale.
func (t *TLS) checkConnections() {
	verdicts := map[[sha256.Size]byte][]StaleConnection{}
	found := map[StaleConnection]bool{}
	for _, h := range t.conns.list() {
		verdict, isKnown := t.verdicts[h.sum]
		if !isKnown {
			verdict, isKnown = verdicts[h.sum]
		}
		if !isKnown {
			verdict = t.judge(h)
		}
		verdicts[h.sum] = verdict
		for _, c := range verdict {
			found[c] = true
		}
	}
	t.verdicts = verdicts
	all := slices.SortedFunc(maps.Keys(found), func(a, b StaleConnection) int {
		return cmp.Or(cmp.Compare(a.Client, b.Client), cmp.Compare(a.Reason, b.Reason))
	})
	for _, c := range t.StaleConnections() {
		delete(found, c)
	}
	news := slices.DeleteFunc(slices.Clone(all), func(c StaleConnection) bool { return !found[c] })
	for _, c := range news[:min(len(news), maxLoggedStale)] {
		t.logger.Warn("an open connection might not be made again with the new certificates; give its client the new files, "+
			"and restart the client before this member", "client", c.Client, "reason", c.Reason, "stale", len(all))
	}
	t.conns.mu.Lock()
	defer t.conns.mu.Unlock()
	t.conns.stale = all
}

// judge returns the reasons why a handshake could not be repeated. It ignores the periods of validity.
func (t *TLS) judge(h *handshakeInfo) (all []StaleConnection) {
	if len(h.presented) > 0 {
		if err := cmp.Or(t.verifyOwn(h.presented, x509.ExtKeyUsageClientAuth), t.admit(h.presented)); err != nil {
			reason := err.Error()
			if _, isUnknown := errors.AsType[x509.UnknownAuthorityError](err); isUnknown {
				reason = fmt.Sprintf("its authority %q is no longer trusted", issuerName(h.presented))
			}
			all = append(all, StaleConnection{Client: h.client, Reason: "its certificate is now refused: " + reason})
		}
	}
	served, err := x509.ParseCertificates(slices.Concat(h.served...))
	// Peers reload their authorities, and checkRenewal covers them.
	if err != nil || t.cfg.IsBetweenPeers {
		return all
	}
	before, wasTrusted := t.authorityOf(served)
	now, isTrusted := t.authorityOf(chainOf(t.cert))
	if before == now {
		return all
	}
	reason := fmt.Sprintf("it was served a certificate of the authority %q, which this member no longer uses", issuerName(served))
	if isTrusted && !wasTrusted {
		reason += " or trusts"
	}
	return append(all, StaleConnection{Client: h.client, Reason: reason})
}

func issuerName(chain []*x509.Certificate) string { return chain[len(chain)-1].Issuer.String() }

// authorityOf identifies the authority that a client must trust to accept a chain. isTrusted is set if the CA file has it.
func (t *TLS) authorityOf(chain []*x509.Certificate) (id string, isTrusted bool) {
	top := chain[len(chain)-1]
	isSignedBy := func(ca *x509.Certificate) bool {
		return slices.Equal(top.RawIssuer, ca.RawSubject) && ca.CheckSignature(top.SignatureAlgorithm, top.RawTBSCertificate, top.Signature) == nil
	}
	if t.ca != nil {
		authorities := *t.ca.authorities.Load()
		if i := slices.IndexFunc(authorities, isSignedBy); i >= 0 {
			return string(authorities[i].RawSubjectPublicKeyInfo), true
		}
	}
	keyID := top.AuthorityKeyId
	if isSignedBy(top) { // The chain includes its authority, or is a self-signed certificate.
		keyID = top.SubjectKeyId
		if len(keyID) == 0 {
			keyID = top.RawSubjectPublicKeyInfo
		}
	}
	return string(top.RawIssuer) + string(keyID), false
}
