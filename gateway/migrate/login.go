package migrate

import (
	"context"
	"errors"
	"sync"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/gateway/dial"
)

// A login adds a user's token to the calls on one connection, and renews the token. A token can expire during one long
// step, such as a download. Restarting the migration would not help, because it would repeat that step.
type login struct {
	user, password string

	// mu guards token. It is held while the user logs in, so that concurrent calls share the new token.
	mu sync.Mutex
	// token is empty if authentication was off at the last login.
	token string
}

func (l *login) currentToken() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.token
}

// renew logs in, unless another call has already replaced the old token.
func (l *login) renew(ctx context.Context, conn *grpc.ClientConn, old string) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.token != old {
		return nil
	}
	r, err := pb.NewAuthClient(conn).Authenticate(ctx, &pb.AuthenticateRequest{Name: l.user, Password: l.password})
	// FailedPrecondition means that authentication is off, unless it comes from a learner.
	if err != nil && (status.Code(err) != codes.FailedPrecondition || dial.IsLearner(err)) {
		return err
	}
	l.token = r.GetToken()
	return nil
}

// interceptCall sends the token with a call. If the member refuses the token, it logs in and repeats the call once.
func (l *login) interceptCall(ctx context.Context, method string, req, reply any, conn *grpc.ClientConn, call grpc.UnaryInvoker, opts ...grpc.CallOption) error {
	if method == pb.Auth_Authenticate_FullMethodName {
		return call(ctx, method, req, reply, conn, opts...)
	}
	token := l.currentToken()
	err := call(withToken(ctx, token), method, req, reply, conn, opts...)
	// A JWT also becomes invalid when any user or role changes.
	if !errors.Is(err, rpctypes.ErrGRPCInvalidAuthToken) && !errors.Is(err, rpctypes.ErrGRPCAuthOldRevision) {
		return err
	}
	if err := l.renew(ctx, conn, token); err != nil {
		return err
	}
	return call(withToken(ctx, l.currentToken()), method, req, reply, conn, opts...)
}

// interceptStream opens each stream with a new token. A member would refuse an expired token only in a later response,
// and a migration opens few streams.
func (l *login) interceptStream(ctx context.Context, desc *grpc.StreamDesc, conn *grpc.ClientConn, method string, open grpc.Streamer, opts ...grpc.CallOption) (grpc.ClientStream, error) {
	if err := l.renew(ctx, conn, l.currentToken()); err != nil {
		return nil, err
	}
	return open(withToken(ctx, l.currentToken()), desc, conn, method, opts...)
}

func withToken(ctx context.Context, token string) context.Context {
	if token == "" {
		return ctx
	}
	return metadata.AppendToOutgoingContext(ctx, rpctypes.TokenFieldNameGRPC, token)
}
