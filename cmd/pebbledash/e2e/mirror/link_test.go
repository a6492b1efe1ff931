package mirror

import (
	"cmp"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/ports"
)

// A link is a TCP proxy in front of a member of the source. The member advertises the link's URL, so the mirror has no
// way around it. The test's own clients connect directly.
type link struct {
	url      string
	listener net.Listener
	// accepted counts all connections, also during a cut.
	accepted atomic.Int64

	// mu guards the fields below.
	mu    sync.Mutex
	isCut bool
	// diversion, if set, is the address to which the link leads in place of its own.
	diversion string
	// open holds the connections that a cut affects.
	open []*connection
}

type connection struct {
	client, member net.Conn
	// isSilent makes the connection lose all data for ever. Neither side is told.
	isSilent atomic.Bool
}

func newLink(t *testing.T, memberURL string) *link {
	t.Helper()
	listener, err := ports.Listen()
	require.NoError(t, err)
	scheme, address, _ := strings.Cut(memberURL, "://")
	l := &link{url: scheme + "://" + listener.Addr().String(), listener: listener}
	t.Cleanup(func() {
		_ = listener.Close()
		l.cut(false)
	})
	go func() {
		for {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			l.accepted.Add(1)
			l.connect(client, address)
		}
	}()
	return l
}

func (l *link) connect(client net.Conn, address string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.isCut {
		_ = client.Close()
		return
	}
	member, err := net.Dial("tcp", cmp.Or(l.diversion, address))
	if err != nil {
		_ = client.Close()
		return
	}
	c := &connection{client: client, member: member}
	l.open = append(l.open, c)
	go c.forward(client, member)
	go c.forward(member, client)
}

func (c *connection) forward(from, to net.Conn) {
	buffer := make([]byte, 32<<10)
	for {
		n, err := from.Read(buffer)
		if err == nil && !c.isSilent.Load() {
			_, err = to.Write(buffer[:n])
		}
		if err != nil {
			break
		}
	}
	_ = from.Close()
	if !c.isSilent.Load() {
		_ = to.Close()
	}
}

// cut ends the open connections, and refuses new ones until heal is called.
func (l *link) cut(isSilent bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.isCut = true
	for _, c := range l.open {
		c.isSilent.Store(isSilent)
		if !isSilent {
			_ = c.client.Close()
			_ = c.member.Close()
		}
	}
	l.open = nil
}

func (l *link) heal() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.isCut = false
}

// divert ends the open connections, and leads new ones to the URL. With "" they go to the member again.
func (l *link) divert(url string) {
	l.cut(false)
	l.mu.Lock()
	defer l.mu.Unlock()
	_, l.diversion, _ = strings.Cut(url, "://")
	l.isCut = false
}
