package admission

import (
	"cmp"
	"context"
	"hash/maphash"
	"net"

	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"
)

// A flow consists of all requests from one client for one resource. Each flow gets a fair share of the seats.
// For example, a client that floods the server with events delays neither other clients nor its own requests
// for pods. If several control planes share the store, each of them is one flow instead. Such a flow has twice
// the queues, and each of its resources uses half of them.
//
// A client is identified by its certificate's common name, or else by its address without the port.

// clientOf returns the client of a call, or nil if it is not known.
func clientOf(ctx context.Context) *peer.Peer {
	p, _ := peer.FromContext(ctx)
	return p
}

// commonName returns the common name of a client's certificate, or "".
func commonName(p *peer.Peer) string {
	if p == nil {
		return ""
	}
	if t, ok := p.AuthInfo.(credentials.TLSInfo); ok && len(t.State.PeerCertificates) > 0 {
		return t.State.PeerCertificates[0].Subject.CommonName
	}
	return ""
}

// nameOf returns a readable name for a client.
func nameOf(p *peer.Peer) string {
	if name := commonName(p); name != "" {
		return name
	}
	if p == nil || p.Addr == nil {
		return ""
	}
	address := p.Addr.String()
	if host, _, err := net.SplitHostPort(address); err == nil {
		return host
	}
	return address
}

// flowOf returns the hash of a flow, computed from its resource and its client. The hash selects the flow's queues.
func (l *Limiter) flowOf(resource string, client *peer.Peer) uint64 {
	var h maphash.Hash
	h.SetSeed(l.seed)
	_, _ = h.WriteString(resource) // Writes to a hash never fail.
	_ = h.WriteByte(0)
	if name := commonName(client); name != "" {
		_, _ = h.WriteString(name)
	} else if client != nil {
		// Most clients use TCP. Hash the IP directly, because formatting it would double the cost.
		if tcp, ok := client.Addr.(*net.TCPAddr); ok {
			_, _ = h.Write(tcp.IP)
		} else {
			_, _ = h.WriteString(nameOf(client))
		}
	}
	return h.Sum64()
}

// flow identifies the requests of one client for one resource.
type flow struct{ resource, client string }

func (f flow) compare(g flow) int {
	return cmp.Or(cmp.Compare(f.resource, g.resource), cmp.Compare(f.client, g.client))
}
