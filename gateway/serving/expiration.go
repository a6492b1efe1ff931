package serving

import (
	"time"

	"k8s.io/apiserver/pkg/server/dynamiccertificates"
	"k8s.io/client-go/util/cert"
)

// Expiration returns the earliest expiry of the serving and dialing certificates in use, including intermediates. It
// returns false if no certificate is configured.
func (t *TLS) Expiration() (first time.Time, shown bool) {
	for _, pair := range []*dynamiccertificates.DynamicCertKeyPairContent{t.cert, t.dialCert} {
		if end := expirationOf(pair); !end.IsZero() && (!shown || end.Before(first)) {
			first, shown = end, true
		}
	}
	return first, shown
}

// expirationOf returns the earliest expiry in the key pair's certificate chain. It returns the zero time if pair is
// nil.
func expirationOf(pair *dynamiccertificates.DynamicCertKeyPairContent) (first time.Time) {
	if pair == nil {
		return first
	}
	content, _ := pair.CurrentCertKeyContent()
	chain, err := cert.ParseCertsPEM(content)
	if err != nil {
		return first // Not reached: the content was parsed when it was loaded.
	}
	for _, c := range chain {
		if first.IsZero() || c.NotAfter.Before(first) {
			first = c.NotAfter
		}
	}
	return first
}

// validFrom returns the time from which the whole chain is valid, or the zero time if pair is nil.
func validFrom(pair *dynamiccertificates.DynamicCertKeyPairContent) (last time.Time) {
	if pair == nil {
		return last
	}
	content, _ := pair.CurrentCertKeyContent()
	chain, _ := cert.ParseCertsPEM(content) // This cannot fail: the content was parsed when it was loaded.
	for _, c := range chain {
		if c.NotBefore.After(last) {
			last = c.NotBefore
		}
	}
	return last
}

// logExpired logs an error, once per certificate, if a certificate in use has expired or is not valid yet.
func (t *TLS) logExpired() {
	for i := range t.sources {
		s := &t.sources[i]
		if end := expirationOf(s.pair); !end.IsZero() && t.clock.Now().After(end) && !end.Equal(s.loggedNotAfter) {
			s.loggedNotAfter = end
			t.logger.Error("a certificate has expired, so TLS connections will fail; renew it", "file", s.file, "expired", end)
		}
		if from := validFrom(s.pair); t.clock.Now().Before(from) && !from.Equal(s.loggedNotBefore) {
			s.loggedNotBefore = from
			t.logger.Error("a certificate is not valid yet, so TLS connections will fail; check the clocks of this machine and of the issuer",
				"file", s.file, "valid_from", from)
		}
	}
}
