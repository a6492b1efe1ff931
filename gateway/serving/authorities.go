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

// authorities holds the content of a CA file. It replaces dynamiccertificates.DynamicFileCAContent, which silently
// skips the first certificate of a file with a byte order mark. All methods but load may be called concurrently.
type authorities struct {
	file string
	// listeners are notified when the content changes.
	listeners []dynamiccertificates.Listener
	// content is the last valid content. It is never nil.
	content atomic.Pointer[dynamiccertificates.CAContentProvider]
}

var _ dynamiccertificates.CAContentProvider = (*authorities)(nil)

func loadAuthorities(file string) (*authorities, error) {
	a := &authorities{file: file}
	if err := a.load(); err != nil {
		return nil, fmt.Errorf("cannot load trusted CA: %w", err)
	}
	return a, nil
}

// load reads the file. On failure the previous content stays in use.
func (a *authorities) load() error {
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
func (a *authorities) AddListener(l dynamiccertificates.Listener) {
	a.listeners = append(a.listeners, l)
}

// Name implements dynamiccertificates.CAContentProvider.
func (a *authorities) Name() string { return a.file }

// CurrentCABundleContent implements dynamiccertificates.CAContentProvider.
func (a *authorities) CurrentCABundleContent() []byte {
	return (*a.content.Load()).CurrentCABundleContent()
}

// VerifyOptions implements dynamiccertificates.CAContentProvider.
func (a *authorities) VerifyOptions() (x509.VerifyOptions, bool) {
	return (*a.content.Load()).VerifyOptions()
}
