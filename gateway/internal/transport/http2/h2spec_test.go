package http2

import (
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/summerwind/h2spec/config"
	"github.com/summerwind/h2spec/generic"
	"github.com/summerwind/h2spec/hpack"
	"github.com/summerwind/h2spec/http2"
	"github.com/summerwind/h2spec/spec"
	"google.golang.org/grpc/interop"
	testgrpc "google.golang.org/grpc/interop/grpc_testing"

	"github.com/pebbledash/pebbledash/gateway/internal/transport"
)

// serve runs a server with gRPC's test service, and returns its address.
func serve(t *testing.T) *net.TCPAddr {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	srv := transport.New(transport.Config{MaxStreams: 100})
	testgrpc.RegisterTestServiceServer(srv, interop.NewTestServer())
	served := make(chan error, 1)
	go func() { served <- srv.Serve(l) }()
	t.Cleanup(func() {
		srv.Stop()
		require.NoError(t, <-served)
	})
	return l.Addr().(*net.TCPAddr)
}

// allowed lists the h2spec cases that may fail. They reset an idle stream, and expect the server to close the
// connection. The server tolerates such a reset on purpose, because gRPC's C core sends one when it cancels a
// call that it has not sent yet.
var allowed = []string{"idle: Sends a RST_STREAM frame", "Sends a RST_STREAM frame on a idle stream"}

// TestH2Spec runs all of h2spec in strict mode.
func TestH2Spec(t *testing.T) {
	address := serve(t)
	c := &config.Config{
		Host: address.IP.String(), Port: address.Port, Path: "/", Timeout: 5 * time.Second, MaxHeaderLen: 4000, Strict: true,
	}
	passed := 0
	differ := 0
	for _, group := range []*spec.TestGroup{generic.Spec(), http2.Spec(), hpack.Spec()} {
		group.Test(c)
		passed += group.PassedCount
		for _, failed := range failures(group) {
			if slices.ContainsFunc(allowed, func(name string) bool { return strings.Contains(failed, name) }) {
				differ++
			} else {
				t.Error(failed)
			}
		}
	}
	require.Len(t, allowed, differ)
	t.Logf("%d passed", passed)
	require.Greater(t, passed, 140)
}

// failures names the cases that have not passed.
func failures(group *spec.TestGroup) (all []string) {
	for _, c := range group.Tests {
		if c.Result == nil || c.Result.Failed || c.Result.Skipped {
			text := group.Section + " " + group.Name + ": " + c.Desc
			if c.Result != nil && c.Result.Error != nil {
				text += ": " + c.Result.Error.Error()
			}
			all = append(all, text)
		}
	}
	for _, g := range group.Groups {
		all = append(all, failures(g)...)
	}
	return all
}
