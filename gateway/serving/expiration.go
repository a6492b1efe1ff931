package serving

import (
	"time"

	"k8s.io/apiserver/pkg/server/dynamiccertificates"
	"k8s.io/client-go/util/cert"
)

// Expiration returns the earliest expiry of the serving and dialing certificates in use, including intermediates. It
// returns false if no certificate is configured.
func (t *TLS) Expiration() (first time.Time, found bool) {
	for _, pair := range []*dynamiccertificates.DynamicCertKeyPairContent{t.cert, t.dialCert} {
		if _, end := validity(pair); !end.IsZero() && (!found || end.Before(first)) {
			first, found = end, true
		}
	}
	return first, found
}

// validity returns the period in which the key pair's whole chain is valid, or zero times if pair is nil.
func validity(pair *dynamiccertificates.DynamicCertKeyPairContent) (from, end time.Time) {
	if pair == nil {
		return from, end
	}
	content, _ := pair.CurrentCertKeyContent()
	chain, _ := cert.ParseCertsPEM(content) // This cannot fail: the content was parsed when it was loaded.
	for _, c := range chain {
		if c.NotBefore.After(from) {
			from = c.NotBefore
		}
		if end.IsZero() || c.NotAfter.Before(end) {
			end = c.NotAfter
		}
	}
	return from, end
}

// logExpired logs an error, once per certificate, if a certificate in use has expired or is not valid yet.
func (t *TLS) logExpired() {
	for i := range t.sources {
		s := &t.sources[i]
		from, end := validity(s.pair)
		if !end.IsZero() && t.clock.Now().After(end) && !end.Equal(s.loggedNotAfter) {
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
