package serving

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/http"
	"slices"
	"strings"
)

// Verify checks the client certificate of an HTTP request, and sets r.TLS.VerifiedChains. It is for connections whose
// TLS handshake left the certificate unchecked. It applies the same rules as [TLS.Server].
func (t *TLS) Verify(r *http.Request) error {
	if err := t.VerifyWithoutGate(r); err != nil || t.ca == nil {
		return err
	}
	return t.gate.admit(r.TLS.PeerCertificates)
}

// VerifyWithoutGate is like Verify, but leaves out the check of [TLS.SetGate].
func (t *TLS) VerifyWithoutGate(r *http.Request) error {
	if t.ca == nil {
		return nil
	}
	if r.TLS == nil {
		return errors.New("a client certificate is required, but this connection does not use TLS; use https")
	}
	peerCerts := r.TLS.PeerCertificates
	if len(peerCerts) == 0 {
		return errors.New("the client presented no certificate")
	}
	opts, ok := t.ca.VerifyOptions()
	if !ok {
		return errors.New("no trusted CA is loaded")
	}
	opts.Intermediates = x509.NewCertPool()
	for _, c := range peerCerts[1:] {
		opts.Intermediates.AddCert(c)
	}
	chains, err := peerCerts[0].Verify(opts)
	if err != nil {
		return err
	}
	if err := t.admitFrom(r.Context(), peerCerts, r.RemoteAddr); err != nil {
		return err
	}
	state := *r.TLS
	state.VerifiedChains = chains
	r.TLS = &state
	return nil
}

// admit checks a verified certificate chain (leaf first) against AllowedNames, AllowedHosts and the revocation lists.
func (t *TLS) admit(peerCerts []*x509.Certificate) error {
	if len(peerCerts) == 0 {
		return errors.New("the other side presented no certificate")
	}
	leaf := peerCerts[0]
	isFor := func(host string) bool { return leaf.VerifyHostname(host) == nil }
	switch names, hosts := t.cfg.AllowedNames, t.cfg.AllowedHosts; {
	case len(names) > 0 && !slices.Contains(names, leaf.Subject.CommonName):
		return fmt.Errorf("the certificate's common name %q is not allowed", leaf.Subject.CommonName)
	case len(hosts) > 0 && !slices.ContainsFunc(hosts, isFor):
		return fmt.Errorf("the certificate of %q is not valid for any of the allowed hosts", leaf.Subject.CommonName)
	case t.revoked == nil:
		return nil
	}
	return t.revoked.check(peerCerts)
}

// admitFrom is like admit, but also enforces TLSConfig.CheckAddress.
func (t *TLS) admitFrom(ctx context.Context, peerCerts []*x509.Certificate, from string) error {
	if err := t.admit(peerCerts); err != nil || !t.cfg.CheckAddress {
		return err
	}
	return checkAddress(ctx, t.resolver, peerCerts[0], from)
}

// resolver is the part of lookup.Resolver that checkAddress uses.
type resolver interface {
	LookupAddr(ctx context.Context, address string) ([]string, error)
	LookupHost(ctx context.Context, name string) ([]string, error)
}

// checkAddress checks that the client's address matches one of the IP addresses or DNS names in cert. A certificate
// with no IP addresses and no DNS names always passes.
func checkAddress(ctx context.Context, dns resolver, cert *x509.Certificate, from string) error {
	host, _, err := net.SplitHostPort(from)
	if err != nil || len(cert.IPAddresses)+len(cert.DNSNames) == 0 {
		return nil //nolint:nilerror // a Unix socket has no port, and no address to check
	}
	ip, _, _ := strings.Cut(host, "%") // Strip the IPv6 zone, which certificates do not contain.
	if len(cert.IPAddresses) > 0 && cert.VerifyHostname(ip) == nil {
		return nil
	}
	// Run all DNS lookups concurrently. If one hangs, another can still succeed in time.
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	matched := make(chan bool, 1+len(cert.DNSNames))
	go func() {
		names, _ := dns.LookupAddr(ctx, host)
		matched <- slices.ContainsFunc(names, func(name string) bool { return cert.VerifyHostname(name) == nil })
	}()
	for _, name := range cert.DNSNames {
		go func() {
			addresses, err := dns.LookupHost(ctx, name)
			matched <- err == nil && slices.Contains(addresses, host)
		}()
	}
	for range cap(matched) {
		if <-matched {
			return nil
		}
	}
	return fmt.Errorf("the certificate is valid for the IP addresses %v and the DNS names %q, but the connection comes from %s",
		cert.IPAddresses, cert.DNSNames, host)
}
