package serving

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"time"
)

// SelfSigned returns the paths of a self-signed certificate and its key in folder. If folder has no unexpired
// certificate, SelfSigned creates one for the given hosts.
func SelfSigned(folder string, hosts []string, years int, now time.Time) (certFile, keyFile string, created bool, err error) {
	certFile = filepath.Join(folder, "cert.pem")
	keyFile = filepath.Join(folder, "key.pem")
	if pair, err := tls.LoadX509KeyPair(certFile, keyFile); err == nil && now.Before(pair.Leaf.NotAfter) {
		return certFile, keyFile, false, nil
	}
	cert, key, err := makeSelfSigned(hosts, now, now.AddDate(years, 0, 0))
	if err == nil {
		err = os.MkdirAll(folder, 0o700)
	}
	if err == nil {
		err = os.WriteFile(keyFile, key, 0o600)
	}
	if err == nil {
		err = os.WriteFile(certFile, cert, 0o600)
	}
	if err != nil {
		return "", "", false, fmt.Errorf("cannot create a self-signed certificate: %w", err)
	}
	return certFile, keyFile, true, nil
}

func makeSelfSigned(hosts []string, from, until time.Time) (cert, key []byte, err error) {
	// x509.CreateCertificate generates the serial number.
	template := &x509.Certificate{
		Subject: pkix.Name{Organization: []string{"pebbledash"}},
		// Allow for clock skew between members.
		NotBefore:             from.Add(-time.Hour),
		NotAfter:              until,
		KeyUsage:              x509.KeyUsageDigitalSignature | x509.KeyUsageCertSign,
		ExtKeyUsage:           []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
		BasicConstraintsValid: true,
		IsCA:                  true, // Clients can use this certificate as their CA.
	}
	for _, host := range hosts {
		if ip := net.ParseIP(host); ip != nil {
			template.IPAddresses = append(template.IPAddresses, ip)
		} else if host != "" {
			template.DNSNames = append(template.DNSNames, host)
		}
	}
	private, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, nil, err
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, private.Public(), private)
	if err != nil {
		return nil, nil, err
	}
	keyDER, err := x509.MarshalECPrivateKey(private)
	if err != nil {
		return nil, nil, err
	}
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}),
		pem.EncodeToMemory(&pem.Block{Type: "EC PRIVATE KEY", Bytes: keyDER}), nil
}
