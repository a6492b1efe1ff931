package serving

import (
	"bytes"
	"crypto/x509"
	"fmt"
	"sync/atomic"

	"k8s.io/apiserver/pkg/server/dynamiccertificates"
	"k8s.io/client-go/util/cert"

	"github.com/pebbledash/pebbledash/pkg/pemfile"
)

// caFile holds the content of a CA file. All methods are safe for concurrent use, except [caFile.load].
//
// caFile is used instead of dynamiccertificates.DynamicFileCAContent, which silently skips the first certificate if the
// file starts with a byte order mark.
type caFile struct {
	file string
	// listeners are notified when the content changes.
	listeners []dynamiccertificates.Listener
	// content is the last valid content. It is never nil.
	content atomic.Pointer[dynamiccertificates.CAContentProvider]
	// authorities holds the certificates of content. It is never nil.
	authorities atomic.Pointer[[]*x509.Certificate]
}

var _ dynamiccertificates.CAContentProvider = (*caFile)(nil)

func loadCAFile(file string) (*caFile, error) {
	f := &caFile{file: file}
	if err := f.load(); err != nil {
		return nil, fmt.Errorf("cannot load trusted CA: %w", err)
	}
	return f, nil
}

// load reads the file. On failure the previous content stays in use.
func (f *caFile) load() error {
	content, err := pemfile.Read(f.file)
	if err != nil {
		return err
	}
	if old := f.content.Load(); old != nil && bytes.Equal(content, (*old).CurrentCABundleContent()) {
		return nil
	}
	next, err := dynamiccertificates.NewStaticCAContent(f.file, content)
	if err != nil {
		return err
	}
	authorities, err := cert.ParseCertsPEM(content)
	if err != nil {
		return err
	}
	f.authorities.Store(&authorities)
	f.content.Store(&next)
	for _, l := range f.listeners {
		l.Enqueue()
	}
	return nil
}

// AddListener implements dynamiccertificates.Notifier.
func (f *caFile) AddListener(l dynamiccertificates.Listener) {
	f.listeners = append(f.listeners, l)
}

// Name implements dynamiccertificates.CAContentProvider.
func (f *caFile) Name() string { return f.file }

// CurrentCABundleContent implements dynamiccertificates.CAContentProvider.
func (f *caFile) CurrentCABundleContent() []byte {
	return (*f.content.Load()).CurrentCABundleContent()
}

// VerifyOptions implements dynamiccertificates.CAContentProvider.
func (f *caFile) VerifyOptions() (x509.VerifyOptions, bool) {
	return (*f.content.Load()).VerifyOptions()
}
