package loopback

import (
	"context"
	"net"
	"strconv"
	"strings"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"

	"github.com/pebbledash/pebbledash/gateway/users"
)

const (
	// callerKey is the gRPC metadata key that identifies the client on whose behalf the server calls itself. See
	// [Loopback.OnBehalfOf].
	callerKey = "pebbledash-caller"
	// forwardedFor is the metadata key to which grpc-gateway appends the address of its client.
	forwardedFor = "x-forwarded-for"
)

// forwardedKeys lists the metadata keys that OnBehalfOf passes on. The list must include every key that affects
// authentication.
//
// For example, users.JSONHeader tells the server to ignore the client's certificate, which may be a proxy's. If the
// header were dropped, the server's call to itself would run with the proxy's permissions.
var forwardedKeys = []string{
	rpctypes.TokenFieldNameGRPC, rpctypes.TokenFieldNameSwagger, users.JSONHeader, rpctypes.MetadataClientAPIVersionKey,
}

// OnBehalfOf lets the server make calls to itself with the identity of the client whose request has the context ctx.
// Use the returned context for calls on [Loopback.Trusted]. These calls carry the client's token, certificate and
// address until release is called.
func (l *Loopback) OnBehalfOf(ctx context.Context) (outgoing context.Context, release func()) {
	md := metadata.MD{}
	for _, key := range forwardedKeys {
		md.Set(key, metadata.ValueFromIncomingContext(ctx, key)...)
	}
	release = func() {}
	if p, ok := peer.FromContext(ctx); ok {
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
	ids, addresses := header[callerKey], header[forwardedFor]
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
		// A client can forge this call's metadata, except for the last address in X-Forwarded-For, which grpc-gateway
		// has appended. So use only that address. gateway/admission needs it to tell clients apart.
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
