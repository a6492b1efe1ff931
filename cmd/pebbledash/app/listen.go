package app

import (
	"crypto/tls"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/url"
	"os"
	"slices"
	"syscall"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/app/options"
	"github.com/pebbledash/pebbledash/gateway/serving/connmux"
	"github.com/pebbledash/pebbledash/pkg/entrance"
)

// Listener is an open socket of the server. If its URL asks for TLS, it accepts TLS connections,
// and negotiates h2 or http/1.1.
type Listener struct {
	net.Listener
	// URL is the URL as given on the command line. Port 0 is not replaced by the actual port.
	URL url.URL
	// Group is the raft group named in --group-listen-client-urls, or "" if the URL comes from another flag. It is only
	// a label: every listener serves the keys of all groups.
	Group string
	// OptionalTLS is the TLS configuration of a socket that accepts both TLS and plain connections. It is nil for
	// other sockets.
	OptionalTLS *tls.Config
}

// listen opens a socket for each address in urls. On error it leaves no socket open.
// tlsConfig may be nil if no URL asks for TLS.
func listen(urls []url.URL, tlsConfig *tls.Config) ([]Listener, error) {
	var opened []Listener
	for i, u := range urls {
		at := func(other url.URL) bool { return options.SameAddress(u, other) }
		// Skip an address that is already open: a TLS URL and a plain URL with the same address share a socket.
		if slices.ContainsFunc(urls[:i], at) {
			continue
		}
		l, err := listenOne(u)
		if err != nil {
			if errors.Is(err, syscall.EADDRINUSE) {
				err = fmt.Errorf("%w; stop the process that uses this address, or choose another address", err)
			}
			return nil, errors.Join(fmt.Errorf("cannot listen on %s: %w", u.String(), err), closeAll(opened))
		}
		listener := Listener{Listener: l, URL: u}
		switch {
		case slices.ContainsFunc(urls[i+1:], at):
			listener.OptionalTLS = tlsConfig
		case options.Secure(u):
			listener.Listener = tls.NewListener(l, connmux.ServerTLS(tlsConfig))
		}
		opened = append(opened, listener)
	}
	return opened, nil
}

// listenForGroups is like listen, but also sets Listener.Group.
func listenForGroups(urls options.GroupURLs, tlsConfig *tls.Config) ([]Listener, error) {
	opened, err := listen(urls.URLs(), tlsConfig)
	for i := range opened {
		opened[i].Group = urls[i].Group
	}
	return opened, err
}

func listenOne(u url.URL) (net.Listener, error) {
	network, address := options.Address(u)
	if network == "unix" {
		if err := removeStaleSocket(address); err != nil {
			return nil, err
		}
	}
	l, err := net.Listen(network, address)
	if err != nil {
		return nil, err
	}
	return entrance.Listen(l), nil
}

// removeStaleSocket removes a socket file left by a killed process. Any other file at path is an error.
func removeStaleSocket(path string) error {
	info, err := os.Lstat(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	if info.Mode().Type() != fs.ModeSocket {
		return fmt.Errorf("%s exists and is not a socket", path)
	}
	conn, err := net.Dial("unix", path)
	if err == nil {
		conn.Close()
		return fmt.Errorf("socket %s is in use by another listener", path)
	}
	if !errors.Is(err, syscall.ECONNREFUSED) {
		return fmt.Errorf("socket %s may be in use; remove it if no process listens on it: %w", path, err)
	}
	return os.Remove(path)
}

// closeAll closes the listeners, and ignores those that are already closed.
func closeAll(ls []Listener) error {
	var errs []error
	for _, l := range ls {
		if err := l.Close(); err != nil && !errors.Is(err, net.ErrClosed) {
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}

// listen opens every socket. On error some sockets may remain open, and the caller must close them.
func (e *Env) listen(cs *certificates) error {
	clientTLS := cs.clients.Server()
	peerTLS := cs.members.Server()
	e.PeerDialTLS = cs.members.ClientConfig
	var err error
	if e.ClientListeners, err = listen(e.Config.ListenClientURLs, clientTLS); err != nil {
		return err
	}
	if e.GroupListeners, err = listenForGroups(e.Config.GroupListenClientURLs, clientTLS); err != nil {
		return err
	}
	if e.MetricsListeners, err = listen(e.Config.ListenMetricsURLs, clientTLS); err != nil {
		return err
	}
	if e.OperatorListeners, err = listen(e.Config.ListenOperatorsURLs, cs.clients.ServerRequestingCert()); err != nil {
		return err
	}
	e.VerifyClient = cs.clients.Verify
	e.VerifySender = cs.clients.VerifyWithoutGate
	e.ClientCerts = cs.clients.ClientCerts
	e.PeerListeners, err = listen(e.Config.ListenPeerURLs, peerTLS)
	return err
}

func netListeners(ls []Listener) []net.Listener {
	var out []net.Listener
	for _, l := range ls {
		out = append(out, l)
	}
	return out
}
