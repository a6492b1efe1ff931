//go:build linux

package main

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
)

const egressConfig = `apiVersion: apiserver.k8s.io/v1beta1
kind: EgressSelectorConfiguration
egressSelections:
- name: etcd
  connection: {proxyProtocol: HTTPConnect, transport: {uds: {udsName: %q}}}
`

// withTunnel lets kube-apiserver reach the addresses from its network namespace, through a Unix socket, while use runs.
// egressFile is for --egress-selector-config-file. TLS passes through unchanged.
func withTunnel(addresses []string, use func(egressFile string) error) error {
	dir, err := os.MkdirTemp("", "kubemark-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	socket := filepath.Join(dir, "socket")
	egressFile := filepath.Join(dir, "egress.yaml")
	if err := os.WriteFile(egressFile, fmt.Appendf(nil, egressConfig, socket), 0o600); err != nil {
		return err
	}
	listener, err := net.Listen("unix", socket)
	if err != nil {
		return err
	}
	defer listener.Close()
	go func() { _ = http.Serve(listener, tunnel(addresses)) }() // It fails when the listener closes.
	return use(egressFile)
}

// tunnel serves HTTP's CONNECT for the listed addresses.
type tunnel []string

func (t tunnel) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if r.Method != http.MethodConnect || !slices.Contains(t, r.RequestURI) {
		http.Error(w, "the address is not in -endpoints", http.StatusForbidden)
		return
	}
	outside, err := net.DialTimeout("tcp", r.RequestURI, connectTimeout)
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadGateway)
		return
	}
	defer outside.Close()
	inside, buffered, err := http.NewResponseController(w).Hijack()
	if err != nil {
		return
	}
	defer inside.Close()
	fmt.Fprint(inside, "HTTP/1.1 200 OK\r\n\r\n")
	// Let the client speak first. kube-apiserver drops a connection if the store's bytes arrive with this response.
	if _, err := buffered.Peek(1); err != nil {
		return
	}
	go func() {
		defer outside.Close()
		_, _ = io.Copy(outside, buffered)
	}()
	_, _ = io.Copy(inside, outside)
}
