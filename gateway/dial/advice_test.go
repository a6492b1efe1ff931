package dial

import (
	"context"
	"crypto/tls"
	"net"
	"net/http/httptest"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/pkg/testing/certs"
)

// serveTLS starts a server that requires a client certificate of ca, and returns its address.
func serveTLS(t *testing.T, ca *certs.Authority, version uint16) string {
	t.Helper()
	pair, err := ca.KeyPair("member", "127.0.0.1")
	require.NoError(t, err)
	l, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	require.NoError(t, err)
	s := grpc.NewServer(grpc.Creds(credentials.NewTLS(&tls.Config{
		Certificates: []tls.Certificate{pair}, ClientCAs: ca.Anonymous().RootCAs, ClientAuth: tls.RequireAndVerifyClientCert, MaxVersion: version,
	})), grpc.UnknownServiceHandler(func(any, grpc.ServerStream) error { return status.Error(codes.Unavailable, "no leader") }))
	go func() { _ = s.Serve(l) }()
	t.Cleanup(s.Stop)
	return l.Addr().String()
}

func newAuthority(t *testing.T, name string) (ca *certs.Authority, client *tls.Config) {
	t.Helper()
	ca, err := certs.New(t.TempDir(), name)
	require.NoError(t, err)
	client, err = ca.Client("client")
	require.NoError(t, err)
	return ca, client
}

func TestErrorsNameTheMissingTLSFlags(t *testing.T) {
	ca, good := newAuthority(t, "ours")
	_, foreign := newAuthority(t, "theirs")
	advices := []string{"member uses TLS", "set --cacert", "set --cert and --key", "refuses", "--tls-server-name", "does not use TLS"}
	check := func(endpoint string, config *tls.Config, want ...string) {
		t.Helper()
		cfg := Config{Endpoints: []string{endpoint}, TLS: config, DialTimeout: time.Minute}
		_, err := First(t.Context(), cfg, func(context.Context, *grpc.ClientConn) error { return nil })
		require.Equal(t, codes.Unavailable, status.Code(err), "the next endpoint must be tried")
		for _, advice := range advices {
			if len(want) > 0 && want[0] == advice {
				require.ErrorContains(t, err, advice)
				want = want[1:]
			} else {
				require.NotContains(t, err.Error(), advice)
			}
		}
		require.Empty(t, want)
	}
	for _, version := range []uint16{tls.VersionTLS12, tls.VersionTLS13} {
		address := serveTLS(t, ca, version)
		check(address, nil, "member uses TLS", "set --cacert", "set --cert and --key")
		check("https://"+address, nil, "set --cacert", "set --cert and --key")
		check(address, ca.Anonymous(), "set --cert and --key")
		check(address, &tls.Config{InsecureSkipVerify: true}, "set --cert and --key")
		check(address, &tls.Config{RootCAs: foreign.RootCAs, Certificates: good.Certificates}, "set --cacert")
		check(address, &tls.Config{RootCAs: good.RootCAs, Certificates: foreign.Certificates}, "set --cert and --key", "refuses")
		check(address, &tls.Config{RootCAs: good.RootCAs, Certificates: good.Certificates, ServerName: "other"}, "--tls-server-name")
		check(address, good)
	}
	plain := httptest.NewServer(nil)
	check(plain.Listener.Addr().String(), good, "does not use TLS")
	check(plain.Listener.Addr().String(), nil)
	plain.Close()
}

func TestAdviceNamesKubeadmsFiles(t *testing.T) {
	ca, _ := newAuthority(t, "ours")
	dir := t.TempDir()
	a := Advisor{Network: "tcp", Address: serveTLS(t, ca, tls.VersionTLS13), FlagPrefix: "from-", certDir: dir}
	require.NotContains(t, a.Advise(t.Context()), "kubeadm")
	require.NoError(t, os.Mkdir(filepath.Join(dir, "etcd"), 0o700))
	for _, client := range []string{"apiserver-etcd-client", "etcd/healthcheck-client"} {
		for _, file := range []string{"etcd/ca.crt", client + ".crt", client + ".key"} {
			require.NoError(t, os.WriteFile(filepath.Join(dir, file), nil, 0o600))
		}
		path := filepath.Join(dir, client)
		require.Contains(t, a.Advise(t.Context()), "--from-cacert="+dir+"/etcd/ca.crt --from-cert="+path+".crt --from-key="+path+".key")
	}
}
