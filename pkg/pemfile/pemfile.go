package pemfile

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"os"
	"strings"
)

// The errors of Check.
var (
	ErrByteOrderMark = errors.New("the file begins with a byte order mark, so its first PEM block cannot be read: save the " +
		"file as UTF-8 without a byte order mark")
	ErrUTF16     = errors.New("the file is encoded in UTF-16: save it as UTF-8 without a byte order mark")
	ErrEncrypted = errors.New("the private key is encrypted; store it without a password (openssl pkey -in ENCRYPTED -out KEY)")
)

// Check returns an error if content starts with a byte order mark or holds an encrypted key.
func Check(content []byte) error {
	switch {
	case bytes.HasPrefix(content, []byte("\xef\xbb\xbf")):
		return ErrByteOrderMark
	case bytes.HasPrefix(content, []byte("\xff\xfe")), bytes.HasPrefix(content, []byte("\xfe\xff")):
		return ErrUTF16
	}
	for rest := content; ; {
		var block *pem.Block
		if block, rest = pem.Decode(rest); block == nil {
			return nil
		}
		if block.Type == "ENCRYPTED PRIVATE KEY" || strings.Contains(block.Headers["Proc-Type"], "ENCRYPTED") {
			return ErrEncrypted
		}
	}
}

// LoadCertPool reads a file of CA certificates.
func LoadCertPool(file string) (*x509.CertPool, error) {
	content, err := Read(file)
	if err != nil {
		return nil, err
	}
	pool := x509.NewCertPool()
	if !pool.AppendCertsFromPEM(content) {
		return nil, fmt.Errorf("there is no certificate in %s", file)
	}
	return pool, nil
}

// LoadKeyPair reads a certificate and its private key.
func LoadKeyPair(certFile, keyFile string) (tls.Certificate, error) {
	cert, err := Read(certFile)
	if err != nil {
		return tls.Certificate{}, err
	}
	key, err := Read(keyFile)
	if err != nil {
		return tls.Certificate{}, err
	}
	pair, err := tls.X509KeyPair(cert, key)
	if err != nil {
		return tls.Certificate{}, fmt.Errorf("cannot load certificate %s with key %s: %w", certFile, keyFile, err)
	}
	return pair, nil
}

// LoadClientTLS returns a client's TLS configuration. If caFile is empty, the client trusts the system's CAs. If
// certFile is empty, the client has no certificate. Error messages refer to the flags --cacert, --cert and --key, with
// flagPrefix inserted after the dashes.
func LoadClientTLS(flagPrefix, caFile, certFile, keyFile string) (*tls.Config, error) {
	cfg := &tls.Config{MinVersion: tls.VersionTLS12}
	if caFile != "" {
		var err error
		if cfg.RootCAs, err = LoadCertPool(caFile); err != nil {
			return nil, fmt.Errorf("--%scacert: %w", flagPrefix, err)
		}
	}
	if certFile != "" {
		pair, err := LoadKeyPair(certFile, keyFile)
		if err != nil {
			return nil, fmt.Errorf("cannot load --%scert and --%skey: %w", flagPrefix, flagPrefix, err)
		}
		cfg.Certificates = []tls.Certificate{pair}
	}
	return cfg, nil
}

// Read reads a file and validates its content with [Check].
func Read(file string) ([]byte, error) {
	content, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}
	if err := Check(content); err != nil {
		return nil, fmt.Errorf("%s: %w", file, err)
	}
	return content, nil
}

// StripParameters removes the leading PARAMETERS blocks of a key file. OpenSSL writes one before an elliptic curve key,
// but some parsers expect the key first.
func StripParameters(content []byte) []byte {
	for {
		block, rest := pem.Decode(content)
		if block == nil || !strings.HasSuffix(block.Type, "PARAMETERS") {
			return content
		}
		content = rest
	}
}
