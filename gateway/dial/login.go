package dial

import (
	"context"
	"strings"
	"sync"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

// A Login adds a user's token to the calls on one connection. If the member refuses the token, the Login gets a new one
// and repeats the call once. A stream of many requests cannot be repeated, so it always starts with a new token.
type Login struct {
	// User is empty for anonymous access.
	User, Password string

	// mu guards token. It is held while the user logs in, so that concurrent calls share the new token.
	mu sync.Mutex
	// token is empty if authentication was off at the last login.
	token string
}

// Options returns the options for creating the connection.
func (l *Login) Options() []grpc.DialOption {
	if l.User == "" {
		return nil
	}
	return []grpc.DialOption{grpc.WithChainUnaryInterceptor(l.interceptCall), grpc.WithChainStreamInterceptor(l.interceptStream)}
}

// Authenticate gets a new token. It does nothing for anonymous access.
func (l *Login) Authenticate(ctx context.Context, conn *grpc.ClientConn) error {
	if l.User == "" {
		return nil
	}
	return l.renew(ctx, conn, l.currentToken())
}

func (l *Login) currentToken() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.token
}

// renew logs in, unless another call has already replaced the old token.
func (l *Login) renew(ctx context.Context, conn *grpc.ClientConn, old string) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.token != old {
		return nil
	}
	r, err := pb.NewAuthClient(conn).Authenticate(ctx, &pb.AuthenticateRequest{Name: l.User, Password: l.Password})
	// Unless the member is a learner, FailedPrecondition means that authentication is off.
	if err != nil && (status.Code(err) != codes.FailedPrecondition || IsLearner(err)) {
		return err
	}
	l.token = r.GetToken()
	return nil
}

func (l *Login) interceptCall(ctx context.Context, method string, req, reply any, conn *grpc.ClientConn, call grpc.UnaryInvoker, opts ...grpc.CallOption) error {
	if method == pb.Auth_Authenticate_FullMethodName {
		return call(ctx, method, req, reply, conn, opts...)
	}
	token := l.currentToken()
	if err := call(withToken(ctx, token), method, req, reply, conn, opts...); !IsTokenRefused(err) {
		return err
	}
	if err := l.renew(ctx, conn, token); err != nil {
		return err
	}
	return call(withToken(ctx, l.currentToken()), method, req, reply, conn, opts...)
}

func (l *Login) interceptStream(ctx context.Context, desc *grpc.StreamDesc, conn *grpc.ClientConn, method string, open grpc.Streamer, opts ...grpc.CallOption) (grpc.ClientStream, error) {
	token := l.currentToken()
	openWithNewToken := func() (grpc.ClientStream, error) {
		if err := l.renew(ctx, conn, token); err != nil {
			return nil, err
		}
		return open(withToken(ctx, l.currentToken()), desc, conn, method, opts...)
	}
	if desc.ClientStreams {
		return openWithNewToken()
	}
	stream, err := open(withToken(ctx, token), desc, conn, method, opts...)
	if err != nil {
		return nil, err
	}
	return &repeatableStream{ClientStream: stream, reopen: openWithNewToken}, nil
}

// A repeatableStream is a stream with one request. It sends the request again if the member refuses the token.
type repeatableStream struct {
	grpc.ClientStream
	request any
	// reopen is nil after the first response.
	reopen func() (grpc.ClientStream, error)
}

func (s *repeatableStream) SendMsg(m any) error {
	s.request = m
	return s.ClientStream.SendMsg(m)
}

func (s *repeatableStream) RecvMsg(m any) error {
	reopen := s.reopen
	s.reopen = nil
	if err := s.ClientStream.RecvMsg(m); reopen == nil || !IsTokenRefused(err) {
		return err
	}
	stream, err := reopen()
	if err != nil {
		return err
	}
	s.ClientStream = stream
	if err := stream.SendMsg(s.request); err != nil {
		return err
	}
	if err := stream.CloseSend(); err != nil {
		return err
	}
	return stream.RecvMsg(m)
}

// IsTokenRefused reports whether err calls for a new login. It checks only the message, because proxies and the
// Maintenance service of etcd 3.5 return the code Unknown.
func IsTokenRefused(err error) bool {
	message := status.Convert(err).Message()
	return strings.HasSuffix(message, ": invalid auth token") ||
		message == rpctypes.ErrorDesc(rpctypes.ErrGRPCAuthOldRevision) || // A user or a role has changed.
		message == rpctypes.ErrorDesc(rpctypes.ErrGRPCUserEmpty) // Authentication was off at the last login.
}

func withToken(ctx context.Context, token string) context.Context {
	if token == "" {
		return ctx
	}
	return metadata.AppendToOutgoingContext(ctx, rpctypes.TokenFieldNameGRPC, token)
}
