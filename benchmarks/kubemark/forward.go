//go:build linux

package main

import (
	"crypto/tls"
	"fmt"
	"net"
	"net/http"
	"net/http/httputil"
	"net/url"
	"os"
	"path"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// envListeners has the descriptors of sockets that listen outside the network namespace. A socket stays in the namespace
// in which it was made, so the process inside can accept the user's connections with it.
const envListeners = "PEBBLEDASH_KUBEMARK_LISTENERS"

// listeners are the addresses at which the user reaches a cluster.
type listeners struct{ api, store, console, mirror net.Listener }

// bequeathListeners opens four free ports on 127.0.0.1 for the next child process, which calls inheritListeners.
func bequeathListeners() error {
	var descriptors []string
	for range 4 {
		fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM, 0) // Without SOCK_CLOEXEC.
		if err != nil {
			return err
		}
		if err := unix.Bind(fd, &unix.SockaddrInet4{Addr: [4]byte{127, 0, 0, 1}}); err != nil {
			return fmt.Errorf("cannot open a port on 127.0.0.1: %w", err)
		}
		if err := unix.Listen(fd, unix.SOMAXCONN); err != nil {
			return err
		}
		descriptors = append(descriptors, strconv.Itoa(fd))
	}
	return os.Setenv(envListeners, strings.Join(descriptors, " "))
}

// inheritListeners must run before this process starts others, which would inherit the sockets too.
func inheritListeners() (*listeners, error) {
	var fds [4]uintptr
	if _, err := fmt.Sscan(os.Getenv(envListeners), &fds[0], &fds[1], &fds[2], &fds[3]); err != nil {
		return nil, fmt.Errorf("%s: %w", envListeners, err)
	}
	l := &listeners{}
	for i, listener := range []*net.Listener{&l.api, &l.store, &l.console, &l.mirror} {
		file := os.NewFile(fds[i], "listener")
		var err error
		if *listener, err = net.FileListener(file); err != nil {
			return nil, err
		}
		if err := file.Close(); err != nil {
			return nil, err
		}
	}
	return l, nil
}

const consolePath = "/console/"

// consoleProxy serves the console of the member at the given address to browsers, which have no client certificate.
// It refuses other names than host, because any web site can point its own name at 127.0.0.1.
func consoleProxy(host, member string, config *tls.Config) http.Handler {
	proxy := &httputil.ReverseProxy{
		Transport: &http.Transport{TLSClientConfig: config},
		Rewrite:   func(r *httputil.ProxyRequest) { r.SetURL(&url.URL{Scheme: "https", Host: member}) },
		// The default shows an empty page, and logs each poll of an open page in the user's terminal.
		ErrorHandler: func(w http.ResponseWriter, _ *http.Request, err error) {
			http.Error(w, fmt.Sprintf("No member answers. See the output of \"make try\", and reload this page.\n\n%v", err), http.StatusBadGateway)
		},
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Host != host || r.Method != http.MethodGet || !strings.HasPrefix(path.Clean(r.URL.Path)+"/", consolePath) {
			http.Error(w, "this port serves only http://"+host+consolePath, http.StatusForbidden)
			return
		}
		proxy.ServeHTTP(w, r)
	})
}
