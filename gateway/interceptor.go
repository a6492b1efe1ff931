package gateway

import (
	"context"
	"unicode/utf8"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/tap"
)

// Every call first passes through Server.tap. It then becomes an asyncCall, or passes through Server.unary or
// Server.stream.

// tap checks a call's metadata before the call starts. It refuses the call if the metadata is invalid, if the client
// requires a leader and the member has no leader, or if a mirror cannot serve it. tap must not block, because it runs on
// the goroutine that reads the connection.
func (s *Server) tap(ctx context.Context, info *tap.Info) (context.Context, error) {
	m := s.metrics.methods[info.FullMethodName]
	if m == nil {
		return ctx, nil // gRPC itself rejects the unknown method.
	}
	ctx = s.loopback.RestorePeer(ctx, info.Header)
	version := "unknown"
	if vs := info.Header[rpctypes.MetadataClientAPIVersionKey]; len(vs) > 0 {
		version = vs[0]
	}
	var err error
	if !utf8.ValidString(version) {
		err = rpctypes.ErrGRPCInvalidClientAPIVersion
	} else {
		s.metrics.countVersion(version, m.stream)
		if requiresLeader(info.Header) && s.lacksLeader(m.stream) {
			err = rpctypes.ErrGRPCNoLeader
		} else {
			err = mirrorRefusal(s.cfg.Mirror, info.FullMethodName)
		}
	}
	if err != nil {
		m.started.Inc()
		m.handled[status.Code(err)].Inc()
	}
	return ctx, err
}

func requiresLeader(md metadata.MD) bool {
	vs := md[rpctypes.MetadataRequireLeaderKey]
	return len(vs) > 0 && vs[0] == rpctypes.MetadataHasLeader
}
