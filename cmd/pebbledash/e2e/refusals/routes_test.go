package refusals

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/types/known/emptypb"
)

const (
	key       = "k"
	rangeJSON = `{"key":"aw=="}`

	otherHost   = "other.test"
	namedOrigin = "http://named.test:8080"
	otherOrigin = "http://other.test:8080"
)

// A route is a way to ask for something. Those that begin with a slash are HTTP pages.
type route string

const (
	viaGRPC route = "gRPC"
	// viaProxy is gRPC on a connection that offers both HTTP/2 and HTTP/1.1.
	viaProxy     route = "gRPC as from a proxy"
	viaJSON      route = "JSON"
	viaJSON2     route = "JSON over HTTP/2"
	viaOtherHost route = "JSON by another host name"
	viaNamedPage route = "JSON from a named page"
	viaOtherPage route = "JSON from another page"
	viaPeers     route = "peers"
	viaMetrics   route = "/metrics"
	viaHealth    route = "/health"
	viaVars      route = "/debug/vars"
	viaProfiles  route = "/debug/pprof/"
)

var (
	// keyRoutes are the routes whose answer can depend on users.
	keyRoutes = []route{viaGRPC, viaJSON, viaPeers}
	allRoutes = []route{
		viaGRPC, viaProxy, viaJSON, viaJSON2, viaOtherHost, viaNamedPage, viaOtherPage, viaPeers, viaMetrics, viaHealth, viaVars, viaProfiles,
	}
)

func (r route) isJSON() bool { return strings.HasPrefix(string(r), "JSON") }

// A cell is one attempt of a caller.
type cell struct {
	caller   caller
	listener listener
	route    route
}

func (c cell) String() string {
	return fmt.Sprintf("%s, %s, at the %s URL of --%s", c.caller.name, c.route, c.listener.scheme, c.listener.role)
}

// statusError is an HTTP status other than 200.
type statusError int

func (e statusError) Error() string { return http.StatusText(int(e)) }

// try returns nil if the program admits the cell's caller.
func (p *program) try(t *testing.T, c cell) error {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	switch {
	case c.route == viaPeers && p.isEtcd:
		return p.send(ctx, c, http.MethodGet, "/members", "", nil)
	case c.route == viaPeers:
		conn := p.connect(t, c)
		defer conn.Close()
		return conn.Invoke(ctx, "/pebbledash.Peer/Ping", &emptypb.Empty{}, &emptypb.Empty{})
	case c.route == viaGRPC:
		conn := p.connect(t, c)
		defer conn.Close()
		if token := p.tokens[c.caller.user]; token != "" {
			ctx = metadata.AppendToOutgoingContext(ctx, rpctypes.TokenFieldNameGRPC, token)
		}
		_, err := pb.NewKVClient(conn).Range(ctx, &pb.RangeRequest{Key: []byte(key)})
		return err
	case c.route == viaProxy:
		const rangeMessage = "\x00\x00\x00\x00\x03\x0a\x01" + key
		return p.send(ctx, c, http.MethodPost, pb.KV_Range_FullMethodName, rangeMessage, http.Header{"Content-Type": {"application/grpc"}})
	case c.route.isJSON():
		// Without Accept, etcd takes the name in its own certificate for the caller's.
		header := http.Header{"Accept": {"*/*"}}
		if token := p.tokens[c.caller.user]; token != "" {
			header.Set("Authorization", token)
		}
		if origin := map[route]string{viaNamedPage: namedOrigin, viaOtherPage: otherOrigin}[c.route]; origin != "" {
			header.Set("Origin", origin)
		}
		return p.send(ctx, c, http.MethodPost, "/v3/kv/range", rangeJSON, header)
	}
	return p.send(ctx, c, http.MethodGet, string(c.route), "", nil)
}

func (p *program) connect(t *testing.T, c cell) *grpc.ClientConn {
	t.Helper()
	creds := insecure.NewCredentials()
	if c.listener.hasTLS() {
		creds = credentials.NewTLS(c.caller.tlsConfig())
	}
	conn, err := grpc.NewClient("passthrough:///127.0.0.1", grpc.WithTransportCredentials(creds),
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return p.dial(ctx, c.listener) }))
	require.NoError(t, err)
	return conn
}

// send makes an HTTP request on a new connection. It returns nil if the caller can read a successful answer.
func (p *program) send(ctx context.Context, c cell, method, path, body string, header http.Header) error {
	transport := &http.Transport{
		TLSClientConfig: c.caller.tlsConfig(), Protocols: new(http.Protocols), DisableCompression: true,
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) { return p.dial(ctx, c.listener) },
	}
	defer transport.CloseIdleConnections()
	transport.Protocols.SetHTTP1(true)
	transport.Protocols.SetHTTP2(c.route == viaProxy || c.route == viaJSON2)
	url := "http://127.0.0.1"
	if c.listener.hasTLS() {
		url = "https://127.0.0.1"
	}
	req, err := http.NewRequestWithContext(ctx, method, url+path, strings.NewReader(body))
	if err != nil {
		return err
	}
	maps.Copy(req.Header, header)
	if c.route == viaOtherHost {
		req.Host = otherHost
	}
	resp, err := transport.RoundTrip(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if _, err := io.Copy(io.Discard, resp.Body); err != nil {
		return err
	}
	switch {
	case resp.StatusCode != http.StatusOK:
		return statusError(resp.StatusCode)
	case c.route == viaProxy && resp.Trailer.Get("Grpc-Status") != "0":
		return errors.New("the call has failed")
	case header.Get("Origin") != "" && resp.Header.Get("Access-Control-Allow-Origin") == "":
		return errors.New("the browser hides the answer")
	}
	return nil
}
