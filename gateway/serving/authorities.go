package serving

import (
	"bytes"
	"crypto/x509"
	"fmt"
	"os"
	"sync/atomic"

	"k8s.io/apiserver/pkg/server/dynamiccertificates"

	"github.com/pebbledash/pebbledash/pkg/pemfile"
)

// caFile holds the content of a CA file. All methods except load may be called concurrently.
//
// caFile is used instead of dynamiccertificates.DynamicFileCAContent, which silently skips the first certificate if the
// file starts with a byte order mark.
type caFile struct {
	file string
	// listeners are notified when the content changes.
	listeners []dynamiccertificates.Listener
	// content is the last valid content. It is never nil.
	content atomic.Pointer[dynamiccertificates.CAContentProvider]
}

var _ dynamiccertificates.CAContentProvider = (*caFile)(nil)

func loadAuthorities(file string) (*caFile, error) {
	a := &caFile{file: file}
	if err := a.load(); err != nil {
		return nil, fmt.Errorf("cannot load trusted CA: %w", err)
	}
	return a, nil
}

// load reads the file. On failure the previous content stays in use.
func (a *caFile) load() error {
	content, err := os.ReadFile(a.file)
	if err != nil {
		return err
	}
	if old := a.content.Load(); old != nil && bytes.Equal(content, (*old).CurrentCABundleContent()) {
		return nil
	}
	if err := pemfile.Check(content); err != nil {
		return fmt.Errorf("%s: %w", a.file, err)
	}
	next, err := dynamiccertificates.NewStaticCAContent(a.file, content)
	if err != nil {
		return err
	}
	a.content.Store(&next)
	for _, l := range a.listeners {
		l.Enqueue()
	}
	return nil
}

// AddListener implements dynamiccertificates.Notifier.
func (a *caFile) AddListener(l dynamiccertificates.Listener) {
	a.listeners = append(a.listeners, l)
}

// Name implements dynamiccertificates.CAContentProvider.
func (a *caFile) Name() string { return a.file }

// CurrentCABundleContent implements dynamiccertificates.CAContentProvider.
func (a *caFile) CurrentCABundleContent() []byte {
	return (*a.content.Load()).CurrentCABundleContent()
}

// VerifyOptions implements dynamiccertificates.CAContentProvider.
func (a *caFile) VerifyOptions() (x509.VerifyOptions, bool) {
	return (*a.content.Load()).VerifyOptions()
}
