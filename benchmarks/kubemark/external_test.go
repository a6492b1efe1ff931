//go:build linux

package main

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"testing"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/pebbledash/pebbledash/pkg/testing/etcdclient"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

func TestInterruptedRunDeletesOnlyItsKeys(t *testing.T) {
	t.Setenv(envPrefix, "")
	t.Setenv(envEgress, "")
	e := &external{endpoints: server.Run(t, server.Config{Binary: server.Peer(t, "etcd").Path}).Endpoint()}
	require.NoError(t, e.complete())
	c := etcdclient.New(t, clientv3.Config{}, e.endpoints)
	require.ErrorIs(t, e.lend(func() error {
		prefix := os.Getenv(envPrefix) + "1"
		require.Subset(t, e.apiserverArgs("1"), []string{"--etcd-prefix=" + prefix, "--etcd-compaction-interval=0"})
		for _, key := range []string{prefix + "/pods/a", "/kubemark-other-1/pods/a", "/registry/pods/a"} {
			_, err := c.Put(t.Context(), key, "")
			require.NoError(t, err)
		}
		return context.Canceled
	}), context.Canceled)
	require.NoError(t, checkEmpty(c, os.Getenv(envPrefix)))
	require.EqualError(t, checkEmpty(c, "/"), "2 keys begin with /")
}

func TestTunnel(t *testing.T) {
	target := httptest.NewServer(http.NotFoundHandler())
	defer target.Close()
	address := target.Listener.Addr().String()
	for want, allowed := range map[string]tunnel{"404 page not found": {address}, "not in -endpoints": nil} {
		proxy := httptest.NewServer(allowed)
		defer proxy.Close()
		conn, err := net.Dial("tcp", proxy.Listener.Addr().String())
		require.NoError(t, err)
		defer conn.Close()
		fmt.Fprintf(conn, "CONNECT %s HTTP/1.0\r\n\r\nGET / HTTP/1.0\r\n\r\n", address)
		answer, err := io.ReadAll(conn)
		require.NoError(t, err)
		require.Contains(t, string(answer), want)
	}
}
