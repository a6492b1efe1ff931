package mirror

import (
	"cmp"
	"testing"

	"github.com/pebbledash/pebbledash/pkg/testing/tcpproxy"
)

// A link is a TCP proxy in front of a member of the source. The member advertises the link's URL, so the mirror has no
// way around it. The test's own clients connect directly.
type link struct {
	*tcpproxy.Proxy
	url, memberURL string
}

func newLink(t *testing.T, memberURL string) *link {
	t.Helper()
	p := tcpproxy.New(t, tcpproxy.Config{Target: memberURL})
	return &link{Proxy: p, url: p.URL(), memberURL: memberURL}
}

// cut ends the open connections, and refuses new ones until heal is called. If isSilent is set, neither side is told.
func (l *link) cut(isSilent bool) {
	l.Refuse(true)
	if isSilent {
		l.Silence()
	}
	l.Cut()
}

func (l *link) heal() { l.Refuse(false) }

// divert ends the open connections, and leads new ones to the URL. With "" they go to the member again.
func (l *link) divert(url string) {
	l.cut(false)
	l.SetTarget(cmp.Or(url, l.memberURL))
	l.heal()
}
