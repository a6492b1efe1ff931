package gateway

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"net/http"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"golang.org/x/crypto/bcrypt"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"

	"github.com/pebbledash/pebbledash/gateway/lockpb"
	"github.com/pebbledash/pebbledash/storage/auth"
	"github.com/pebbledash/pebbledash/storage/evaluate"
)

// callerOf returns the common name of a call's certificate.
func callerOf(ctx context.Context) string {
	if p, ok := peer.FromContext(ctx); ok {
		if info, ok := p.AuthInfo.(credentials.TLSInfo); ok && len(info.State.PeerCertificates) > 0 {
			return info.State.PeerCertificates[0].Subject.CommonName
		}
	}
	return "nobody"
}

// The Lock service makes its internal calls on behalf of the client that asked for the lock. A client cannot
// impersonate another client.
func TestLoopbackCallsKeepCallerIdentity(t *testing.T) {
	serverTLS, clientTLS := newTLSConfigs(t)
	serverTLS.ClientAuth = tls.RequireAndVerifyClientCert
	serverTLS.ClientCAs = clientTLS.RootCAs
	clientTLS.Certificates = serverTLS.Certificates
	store := newFakeStore()
	type call struct{ name, token, version string }
	calls := make(chan call)
	goOn := make(chan struct{})
	store.do = func(ctx context.Context, _ evaluate.Op) (evaluate.Result, error) {
		first := func(key string) string {
			if vs := metadata.ValueFromIncomingContext(ctx, key); len(vs) > 0 {
				return vs[0]
			}
			return ""
		}
		calls <- call{callerOf(ctx), first("token"), first("client-api-version")}
		<-goOn
		return evaluate.Result{Revision: fakeRevision}, nil
	}
	s, addr := serveTLS(t, Config{}, serverTLS, store)
	plain, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	go func() { _ = s.ServeOptionalTLS(plain, serverTLS) }()

	locks := lockpb.NewLockClient(dial(t, addr, grpc.WithTransportCredentials(credentials.NewTLS(clientTLS))))
	ctx := metadata.AppendToOutgoingContext(testContext(t), "token", "secret", "client-api-version", "3.7", "other", "x")
	unlocked := make(chan error, 1)
	go func() {
		_, err := locks.Unlock(ctx, &lockpb.UnlockRequest{Key: []byte("k")})
		unlocked <- err
	}()
	require.Equal(t, call{"gateway", "secret", "3.7"}, <-calls)

	// Other calls do not get the caller's identity while the Unlock call is running.
	kv := pb.NewKVClient(dial(t, plain.Addr().String(), grpc.WithTransportCredentials(insecure.NewCredentials())))
	for _, kv := range []pb.KVClient{kv, pb.NewKVClient(s.loopback.Untrusted()), pb.NewKVClient(s.loopback.Trusted())} {
		go func() { _, _ = kv.DeleteRange(testContext(t), &pb.DeleteRangeRequest{Key: []byte("k")}) }()
		require.Equal(t, call{name: "nobody"}, <-calls)
	}
	close(goOn)
	require.NoError(t, <-unlocked)
}

// Clients of a JSON proxy must not get the permissions of the proxy's certificate, even through the Lock service.
func TestCertificateOfAProxy(t *testing.T) {
	serverTLS, clientTLS := newTLSConfigs(t)
	serverTLS.ClientAuth = tls.RequireAndVerifyClientCert
	serverTLS.ClientCAs = clientTLS.RootCAs
	clientTLS.Certificates = serverTLS.Certificates
	s, addr := serveTLS(t, Config{ClientCertAuth: true, BcryptCost: bcrypt.MinCost}, serverTLS, newFakeStore())
	conn := dial(t, addr, grpc.WithTransportCredentials(credentials.NewTLS(clientTLS)))
	client := pb.NewAuthClient(conn)
	_, err := client.UserAdd(testContext(t), &pb.AuthUserAddRequest{Name: "gateway", Password: "unused"})
	require.NoError(t, err)
	_, err = client.UserGrantRole(testContext(t), &pb.AuthUserGrantRoleRequest{User: "gateway", Role: auth.Root})
	require.NoError(t, err)
	populate(t, s, client)

	locks := lockpb.NewLockClient(conn)
	unlock := &lockpb.UnlockRequest{Key: []byte("k")}
	_, err = locks.Unlock(testContext(t), unlock)
	require.NoError(t, err)
	_, err = locks.Unlock(metadata.AppendToOutgoingContext(testContext(t), "grpcgateway-accept", "*/*"), unlock)
	require.ErrorContains(t, err, rpctypes.ErrUserEmpty.Error())
}

// Loopback connections have no stream limit. Lock and JSON calls can therefore block without holding up other calls.
func TestBlockedLoopbackCallsDoNotBlockOthers(t *testing.T) {
	const calls = 5
	store := newFakeStore()
	came := make(chan struct{})
	goOn := make(chan struct{})
	store.do = func(context.Context, evaluate.Op) (evaluate.Result, error) {
		came <- struct{}{}
		<-goOn
		return evaluate.Result{Revision: fakeRevision}, nil
	}
	_, addr := serve(t, Config{MaxConcurrentStreams: 1}, store)
	ctx := testContext(t)
	done := make(chan error, 2*calls)
	for range calls {
		conn := dial(t, addr)
		go func() {
			_, err := lockpb.NewLockClient(conn).Unlock(ctx, &lockpb.UnlockRequest{Key: []byte("k")})
			done <- err
		}()
		go func() {
			req, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+addr+"/v3/kv/put", strings.NewReader(`{"key":"aw=="}`))
			if err != nil {
				done <- err
				return
			}
			resp, err := http.DefaultClient.Do(req)
			if err != nil {
				done <- err
				return
			}
			defer resp.Body.Close()
			if resp.StatusCode != http.StatusOK {
				err = errors.New(resp.Status)
			}
			done <- err
		}()
		for range 2 {
			select {
			case <-came:
			case <-ctx.Done():
				t.Fatal("a call did not reach the store while other calls were blocked")
			}
		}
	}
	close(goOn)
	for range 2 * calls {
		require.NoError(t, <-done)
	}
}
