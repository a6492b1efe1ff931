package serving

import (
	"bytes"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
)

// Refusals returns the reasons why peers with the same TLSConfig would refuse this side's certificates. It leaves out those
// that held at the start: connections failed at once then, or the peers are configured differently.
func (t *TLS) Refusals() []string {
	if all := t.refusals.Load(); all != nil {
		return *all
	}
	return nil
}

// checkRenewal logs the refusals that a change of the files has caused. Open connections would hide them until they break.
func (t *TLS) checkRenewal() {
	all := slices.DeleteFunc(t.findRefusals(), func(r string) bool { return slices.Contains(t.initialRefusals, r) })
	for _, reason := range all {
		if !slices.Contains(t.Refusals(), reason) {
			t.logger.Error("other members will refuse this member's certificate once a connection breaks; replace it before any member restarts",
				"error", reason)
		}
	}
	t.refusals.Store(&all)
}

// findRefusals checks this side's certificates as a peer would. logExpired checks their periods.
func (t *TLS) findRefusals() (all []string) {
	if !t.cfg.IsBetweenPeers || t.cfg.SelfSigned || t.cert == nil {
		return nil
	}
	serving := chainOf(t.cert)
	dialing := chainOf(t.dialCert)
	add := func(role string, err error) {
		if err != nil {
			all = append(all, fmt.Sprintf("as a %s: %v", role, err))
		}
	}
	add("server", t.verifyOwn(serving, x509.ExtKeyUsageServerAuth))
	add("server", t.admit(serving))
	hosts := t.cfg.OwnHosts
	if t.cfg.DialHost != "" {
		hosts = []string{t.cfg.DialHost}
	}
	for _, host := range hosts {
		if serving[0].VerifyHostname(host) != nil {
			add("server", fmt.Errorf("the certificate is not valid for %s", host))
		}
	}
	if t.ca == nil {
		return all
	}
	add("client", t.verifyOwn(dialing, x509.ExtKeyUsageClientAuth))
	add("client", t.admit(dialing))
	hasHosts := len(dialing[0].IPAddresses)+len(dialing[0].DNSNames) > 0
	isFor := func(host string) bool { return dialing[0].VerifyHostname(host) == nil }
	if t.cfg.CheckAddress && hasHosts && len(t.cfg.OwnHosts) > 0 && !slices.ContainsFunc(t.cfg.OwnHosts, isFor) {
		add("client", fmt.Errorf("the certificate names hosts, but none of %v", t.cfg.OwnHosts))
	}
	return all
}

// verifyOwn verifies a chain, leaf first, against the CA file if there is one. It ignores the period of validity.
func (t *TLS) verifyOwn(chain []*x509.Certificate, usage x509.ExtKeyUsage) error {
	if t.ca == nil {
		return nil
	}
	opts, _ := t.ca.VerifyOptions()
	opts.KeyUsages = []x509.ExtKeyUsage{usage}
	opts.CurrentTime = t.clock.Now()
	opts.Intermediates = x509.NewCertPool()
	for _, c := range chain[1:] {
		opts.Intermediates.AddCert(c)
	}
	_, err := chain[0].Verify(opts)
	if invalid, ok := errors.AsType[x509.CertificateInvalidError](err); ok && invalid.Reason == x509.Expired {
		return nil
	}
	return err
}

// AdmitsClientsOf reports whether a client that other trusts can get through this side's handshake too. That is so if no
// names are required, and the two share an authority.
func (t *TLS) AdmitsClientsOf(other *TLS) bool {
	return len(t.cfg.AllowedNames)+len(t.cfg.AllowedHosts) == 0 && t.SharesAuthorityWith(other)
}

// SharesAuthorityWith reports whether the two CA files share an authority, or one has signed an authority of the other.
func (t *TLS) SharesAuthorityWith(other *TLS) bool {
	if t.ca == nil || other.ca == nil {
		return false
	}
	for _, ours := range *t.ca.authorities.Load() {
		for _, theirs := range *other.ca.authorities.Load() {
			if bytes.Equal(ours.RawSubjectPublicKeyInfo, theirs.RawSubjectPublicKeyInfo) ||
				theirs.CheckSignatureFrom(ours) == nil || ours.CheckSignatureFrom(theirs) == nil {
				return true
			}
		}
	}
	return false
}
