package serving

import (
	"crypto/x509"
	"slices"
	"sync"
)

// maxServerNames limits the common names of other members' serving certificates that are remembered.
const maxServerNames = 256

// gate refuses clients that the files alone would admit.
type gate struct {
	mu sync.Mutex // guards the fields below. No other lock is taken while it is held
	// check is the argument of SetGate, or nil.
	check func(leaf *x509.Certificate) error
	// serverNames holds the common names of the servers that this side has dialed and verified, the latest last.
	serverNames []string
}

// SetGate makes handshakes fail if check refuses the client's certificate. It also calls [TLS.CloseRefused].
func (t *TLS) SetGate(check func(leaf *x509.Certificate) error) {
	t.gate.mu.Lock()
	t.gate.check = check
	t.gate.mu.Unlock()
	t.CloseRefused()
}

func (g *gate) admit(presented []*x509.Certificate) error {
	g.mu.Lock()
	check := g.check
	g.mu.Unlock()
	if check == nil || len(presented) == 0 {
		return nil
	}
	return check(presented[0])
}

// CloseRefused closes the accepted connections that the gate now refuses. Call it when the gate's answers may have changed.
func (t *TLS) CloseRefused() {
	for conn, h := range t.conns.list() {
		if err := t.gate.admit(h.presented); err != nil {
			t.logger.Warn("closing a connection whose certificate is now refused", "address", conn.RemoteAddr().String(), "error", err)
			_ = conn.Close()
		}
	}
}

func (g *gate) noteServer(commonName string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.serverNames = append(slices.DeleteFunc(g.serverNames, func(name string) bool { return name == commonName }), commonName)
	g.serverNames = g.serverNames[max(len(g.serverNames)-maxServerNames, 0):]
}

// PeerNames returns the common names that are known to belong to peers: TLSConfig.AllowedNames, those of this side's own
// certificates, and those of the servers that it has dialed.
func (t *TLS) PeerNames() []string {
	names := slices.Clone(t.cfg.AllowedNames)
	for _, chain := range [][]*x509.Certificate{chainOf(t.cert), chainOf(t.dialCert)} {
		if len(chain) > 0 {
			names = append(names, chain[0].Subject.CommonName)
		}
	}
	t.gate.mu.Lock()
	defer t.gate.mu.Unlock()
	return append(names, t.gate.serverNames...)
}

// CouldBePeer reports whether a peer with the same TLSConfig could connect with the given certificate. Without
// TLSConfig.DialCertFile a peer also serves with it, so it must name a host, and be fit for servers.
func (t *TLS) CouldBePeer(leaf *x509.Certificate) bool {
	isForServers := len(leaf.ExtKeyUsage) == 0 || slices.Contains(leaf.ExtKeyUsage, x509.ExtKeyUsageServerAuth) ||
		slices.Contains(leaf.ExtKeyUsage, x509.ExtKeyUsageAny)
	return t.cfg.DialCertFile != "" || t.cfg.SelfSigned || (isForServers && len(leaf.IPAddresses)+len(leaf.DNSNames) > 0)
}
