package serving

import (
	"bytes"
	"crypto/x509"
	"slices"
	"time"

	"k8s.io/apiserver/pkg/server/dynamiccertificates"
	"k8s.io/client-go/util/cert"
)

// Expiration returns the earliest expiry of the serving and dialing certificates in use, including intermediates, and of
// their trusted authority. It returns false if no certificate is configured.
func (t *TLS) Expiration() (first time.Time, found bool) {
	for i := range t.sources {
		if validity := t.sources[i].validity; validity != nil {
			if _, end := validity(); !found || end.Before(first) {
				first = end
				found = true
			}
		}
	}
	return first, found
}

// chainOf returns the certificates of a key pair, which may be nil.
func chainOf(pair *dynamiccertificates.DynamicCertKeyPairContent) []*x509.Certificate {
	if pair == nil {
		return nil
	}
	content, _ := pair.CurrentCertKeyContent()
	chain, _ := cert.ParseCertsPEM(content) // This cannot fail: the content was parsed when it was loaded.
	return chain
}

// authorityValidity returns the period in which the CA file trusts some certificate, and trusts those of this member
// that its authorities have signed. So an old authority does not count once the member's certificates are renewed.
func (t *TLS) authorityValidity() (from, end time.Time) {
	all := *t.ca.authorities.Load()
	from, end = widestValidity(all)
	for _, chain := range [][]*x509.Certificate{chainOf(t.cert), chainOf(t.dialCert)} {
		issuers := slices.DeleteFunc(slices.Clone(all), func(ca *x509.Certificate) bool {
			return !slices.ContainsFunc(chain, func(c *x509.Certificate) bool {
				return bytes.Equal(c.RawIssuer, ca.RawSubject) && c.CheckSignatureFrom(ca) == nil
			})
		})
		if len(issuers) == 0 {
			continue
		}
		issuersFrom, issuersEnd := widestValidity(issuers)
		if issuersFrom.After(from) {
			from = issuersFrom
		}
		if issuersEnd.Before(end) {
			end = issuersEnd
		}
	}
	return from, end
}

// widestValidity returns the first start and the last end of some certificates. REQUIRES: there is at least one.
func widestValidity(all []*x509.Certificate) (from, end time.Time) {
	first := slices.MinFunc(all, func(a, b *x509.Certificate) int { return a.NotBefore.Compare(b.NotBefore) })
	last := slices.MaxFunc(all, func(a, b *x509.Certificate) int { return a.NotAfter.Compare(b.NotAfter) })
	return first.NotBefore, last.NotAfter
}

// validity returns the period in which the key pair's whole chain is valid.
func validity(pair *dynamiccertificates.DynamicCertKeyPairContent) (from, end time.Time) {
	for _, c := range chainOf(pair) {
		if c.NotBefore.After(from) {
			from = c.NotBefore
		}
		if end.IsZero() || c.NotAfter.Before(end) {
			end = c.NotAfter
		}
	}
	return from, end
}

// readValidity notes when the certificates in use work. That takes a check of their signatures.
func (t *TLS) readValidity() {
	for i := range t.sources {
		if s := &t.sources[i]; s.validity != nil {
			s.validFrom, s.validUntil = s.validity()
		}
	}
}

// logExpired logs an error, once per certificate, if a certificate or an authority in use has expired or is not valid yet.
func (t *TLS) logExpired() {
	for i := range t.sources {
		s := &t.sources[i]
		if s.validity == nil {
			continue
		}
		from := s.validFrom
		end := s.validUntil
		if t.clock.Now().After(end) && !end.Equal(s.loggedNotAfter) {
			s.loggedNotAfter = end
			t.logger.Error("a certificate has expired, so TLS connections will fail; renew it", "file", s.file, "expired", end)
		}
		if t.clock.Now().Before(from) && !from.Equal(s.loggedNotBefore) {
			s.loggedNotBefore = from
			t.logger.Error("a certificate is not valid yet, so TLS connections will fail; check the clocks of this machine and of the issuer",
				"file", s.file, "valid_from", from)
		}
	}
}
