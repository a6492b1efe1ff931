package serving

import (
	"bytes"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"os"
	"sync"

	"github.com/pebbledash/pebbledash/pkg/pemfile"
)

// crlFile caches the certificate revocation lists from one file.
type crlFile struct {
	file string
	// onChange is called when the content changes.
	onChange func()

	// mu guards the fields below. No other lock is taken while it is held.
	mu sync.Mutex
	// content holds the raw bytes of the file, as last parsed.
	content []byte
	serials map[string]struct{}
}

func loadCRLFile(file string, onChange func()) (*crlFile, error) {
	f := &crlFile{file: file, onChange: onChange}
	return f, f.load()
}

// load reads the file. On failure it keeps the previous content.
func (f *crlFile) load() error {
	// Read under the lock, or a slow load could replace a newer list with an older one.
	f.mu.Lock()
	defer f.mu.Unlock()
	content, err := os.ReadFile(f.file)
	if err != nil {
		return fmt.Errorf("cannot load the certificate revocation list: %w", err)
	}
	if f.serials != nil && bytes.Equal(content, f.content) {
		return nil
	}
	serials, err := parseCRLs(content)
	if err = errors.Join(pemfile.Check(content), err); err != nil {
		return fmt.Errorf("cannot load the certificate revocation list from %s: %w", f.file, err)
	}
	if f.serials != nil {
		f.onChange()
	}
	f.content = content
	f.serials = serials
	return nil
}

// parseCRLs parses one revocation list in DER, or any number of them in PEM. It returns the revoked serial
// numbers.
func parseCRLs(content []byte) (map[string]struct{}, error) {
	var lists [][]byte
	for block, rest := pem.Decode(content); block != nil; block, rest = pem.Decode(rest) {
		lists = append(lists, block.Bytes)
	}
	if len(lists) == 0 {
		lists = [][]byte{content}
	} else if len(lists) != max(bytes.Count(content, []byte("-----BEGIN")), bytes.Count(content, []byte("-----END"))) {
		// pem.Decode has silently skipped a damaged block. Return an error, because otherwise we could accept revoked
		// certificates.
		return nil, errors.New("a PEM block is damaged or incomplete")
	}
	serials := map[string]struct{}{}
	for _, der := range lists {
		list, err := x509.ParseRevocationList(der)
		if err != nil {
			return nil, err
		}
		for _, entry := range list.RevokedCertificateEntries {
			serials[entry.SerialNumber.String()] = struct{}{}
		}
	}
	return serials, nil
}

// check returns an error if one of the certificates is revoked. As in etcd, it also fails while the file cannot be loaded,
// because that file may revoke them.
func (f *crlFile) check(peerCerts []*x509.Certificate) error {
	// Reread the file so that a revocation takes effect at once.
	if err := f.load(); err != nil {
		return err
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, cert := range peerCerts {
		if _, ok := f.serials[cert.SerialNumber.String()]; ok {
			return fmt.Errorf("the certificate of %q (serial number %x) was revoked", cert.Subject.CommonName, cert.SerialNumber)
		}
	}
	return nil
}
