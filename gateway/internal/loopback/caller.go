package loopback

import (
	"context"
	"net"
	"net/netip"
	"strconv"
	"strings"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"

	"github.com/pebbledash/pebbledash/gateway/internal/users"
)

const (
	// callerKey is the gRPC metadata key that identifies the client on whose behalf the server calls itself. See
	// [Loopback.OnBehalfOf].
	callerKey = "pebbledash-caller"
	// forwardedFor is the metadata key to which grpc-gateway appends the address of its client.
	forwardedFor = "x-forwarded-for"
)

// forwardedKeys lists the gRPC metadata keys that [Loopback.OnBehalfOf] copies from the client's request. The list must
// include every key that affects authentication, so that the loopback call runs as the same user. For example,
// users.JSONHeader marks a call from the JSON API. In such a call, the client's TLS certificate must not be used to
// identify the user.
var forwardedKeys = []string{
	rpctypes.TokenFieldNameGRPC, rpctypes.TokenFieldNameSwagger, users.JSONHeader, rpctypes.MetadataClientAPIVersionKey,
}

// OnBehalfOf lets the server impersonate a client when calling its own API. Pass the context of the client's request.
// The returned context carries the client's token, certificate and address. Use it on the [Loopback.Trusted]
// connection, and call release afterwards.
func (l *Loopback) OnBehalfOf(ctx context.Context) (outgoing context.Context, release func()) {
	md := metadata.MD{}
	for _, key := range forwardedKeys {
		md.Set(key, metadata.ValueFromIncomingContext(ctx, key)...)
	}
	p, _ := peer.FromContext(ctx)
	return l.withCaller(ctx, md, p)
}

// FromAddress returns a context with which the server can call its own API for the client at remoteAddr. Unlike
// [Loopback.OnBehalfOf], it forwards only the client's IP address, and no token or certificate. remoteAddr is ignored
// unless it has the form IP:port. Call release() when the context is no longer needed.
func (l *Loopback) FromAddress(ctx context.Context, remoteAddr string) (outgoing context.Context, release func()) {
	var p *peer.Peer
	if from, err := netip.ParseAddrPort(remoteAddr); err == nil {
		p = &peer.Peer{Addr: &net.IPAddr{IP: from.Addr().AsSlice()}}
	}
	return l.withCaller(ctx, metadata.MD{}, p)
}

// withCaller returns a context for outgoing calls with the metadata md. If p is not nil, the server treats these calls
// as coming from the client p. Call release when the calls are done.
func (l *Loopback) withCaller(
	ctx context.Context, md metadata.MD, p *peer.Peer,
) (outgoing context.Context, release func()) {
	release = func() {}
	if p != nil {
		id := strconv.FormatUint(l.lastCaller.Add(1), 10)
		l.callers.Store(id, p)
		release = func() { l.callers.Delete(id) }
		md.Set(callerKey, id)
	}
	return metadata.NewOutgoingContext(ctx, md), release
}

// RestorePeer returns a context whose peer is the original caller of a loopback call. For any other call it returns ctx
// unchanged.
func (l *Loopback) RestorePeer(ctx context.Context, header metadata.MD) context.Context {
	ids := header[callerKey]
	addresses := header[forwardedFor]
	if len(ids) == 0 && len(addresses) == 0 {
		return ctx
	}
	p, ok := peer.FromContext(ctx)
	if !ok {
		return ctx
	}
	info, ok := p.AuthInfo.(authInfo)
	switch {
	case !ok:
	case !info.trusted && len(addresses) > 0:
		// Trust only the last address in X-Forwarded-For, because grpc-gateway itself appended it. gateway/admission
		// uses this address to tell clients apart.
		list := addresses[len(addresses)-1]
		address := strings.TrimSpace(list[strings.LastIndexByte(list, ',')+1:])
		return peer.NewContext(ctx, &peer.Peer{Addr: &net.IPAddr{IP: net.ParseIP(address)}, LocalAddr: p.LocalAddr, AuthInfo: info})
	case info.trusted && len(ids) > 0:
		if caller, ok := l.callers.Load(ids[0]); ok {
			return peer.NewContext(ctx, caller.(*peer.Peer))
		}
	}
	return ctx
}

// IsUntrusted reports whether a call has arrived over the [Loopback.Untrusted] connection.
func IsUntrusted(ctx context.Context) bool {
	p, ok := peer.FromContext(ctx)
	if !ok {
		return false
	}
	info, ok := p.AuthInfo.(authInfo)
	return ok && !info.trusted
}
