package loopback

import (
	"context"
	"net"
	"net/netip"
	"strings"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"

	"github.com/pebbledash/pebbledash/gateway/internal/users"
)

// forwardedFor is the metadata key to which grpc-gateway appends the address of its client.
const forwardedFor = "x-forwarded-for"

// forwardedKeys lists the gRPC metadata keys that a trusted call takes from the client's request. The list must
// include every key that affects authentication, so that the loopback call runs as the same user. For example,
// users.JSONHeader marks a call from the JSON API. In such a call, the client's TLS certificate must not be used to
// identify the user.
var forwardedKeys = []string{
	rpctypes.TokenFieldNameGRPC, rpctypes.TokenFieldNameSwagger, users.JSONHeader, rpctypes.MetadataClientAPIVersionKey,
}

// trustedCaller implements Conn.callerOf. The call has the client's token, certificate and address.
func trustedCaller(ctx context.Context) (context.Context, metadata.MD) {
	var md metadata.MD
	for _, key := range forwardedKeys {
		if values := metadata.ValueFromIncomingContext(ctx, key); len(values) > 0 {
			if md == nil {
				md = metadata.MD{}
			}
			md[key] = values
		}
	}
	p, ok := peer.FromContext(ctx)
	if !ok {
		return context.Background(), md
	}
	return peer.NewContext(context.Background(), p), md
}

// untrustedCaller implements Conn.callerOf.
func untrustedCaller(ctx context.Context) (context.Context, metadata.MD) {
	md, _ := metadata.FromOutgoingContext(ctx)
	from := new(net.IPAddr)
	if addresses := md[forwardedFor]; len(addresses) > 0 {
		// Trust only the last address in X-Forwarded-For, because grpc-gateway itself appended it. gateway/admission
		// uses this address to tell clients apart.
		list := addresses[len(addresses)-1]
		from.IP = net.ParseIP(strings.TrimSpace(list[strings.LastIndexByte(list, ',')+1:]))
	}
	return peer.NewContext(context.Background(), &peer.Peer{Addr: from, AuthInfo: untrusted{}}), md
}

// FromAddress returns a context for trusted calls on behalf of the client at remoteAddr. They have only its IP address,
// and no token or certificate. remoteAddr is ignored unless it has the form IP:port.
func FromAddress(ctx context.Context, remoteAddr string) context.Context {
	from, _ := netip.ParseAddrPort(remoteAddr) // The zero value gives an empty address.
	return peer.NewContext(metadata.NewIncomingContext(ctx, nil), &peer.Peer{Addr: &net.IPAddr{IP: from.Addr().AsSlice()}})
}

// untrusted marks the peer of a call on the [Loopback.Untrusted] connection.
type untrusted struct{}

// AuthType implements credentials.AuthInfo.
func (untrusted) AuthType() string { return "loopback" }

// IsUntrusted reports whether a call has arrived over the [Loopback.Untrusted] connection, or is made on behalf of one
// that has.
func IsUntrusted(ctx context.Context) bool {
	p, ok := peer.FromContext(ctx)
	if ok {
		_, ok = p.AuthInfo.(untrusted)
	}
	return ok
}

// Serves reports whether ctx belongs to the handler of a call on a Loopback.
func Serves(ctx context.Context) bool { return ctx.Value(handlerKey{}) != nil }

type handlerKey struct{}

// A handlerContext ends with the caller's context, but has values of its own.
type handlerContext struct {
	context.Context                 //nolint:containedctx // handlerContext is itself a context.
	values          context.Context //nolint:containedctx // As above.
}

// Value implements context.Context.
func (c *handlerContext) Value(key any) any {
	if _, ok := key.(handlerKey); ok {
		return c
	}
	return c.values.Value(key)
}

// AfterFunc saves a goroutine for each context that is derived from c.
func (c *handlerContext) AfterFunc(f func()) (stop func() bool) {
	return context.AfterFunc(c.Context, f)
}
