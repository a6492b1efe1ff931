package peer

import (
	"bufio"
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"io"
	"net"
	"net/http"
	"net/netip"
	"net/url"
)

// IsEtcd reports whether etcd answers at a peer URL. etcd tells its version there over HTTP/1, which a Transport does not
// speak.
func IsEtcd(ctx context.Context, rawURL string, cfg DialConfig) bool {
	ctx, cancel := context.WithTimeout(ctx, cmp.Or(cfg.Timeout, defaultDialTimeout))
	defer cancel()
	u, err := url.Parse(rawURL)
	if err != nil || u.Scheme != "http" && u.Scheme != "https" {
		return false
	}
	var nd net.Dialer
	if cfg.canReach(u.Hostname()) {
		nd.LocalAddr = net.TCPAddrFromAddrPort(netip.AddrPortFrom(cfg.Addr, 0))
	}
	// Do not use http.Transport. It prints a line when a member greets it with HTTP/2.
	raw, err := nd.DialContext(ctx, "tcp", u.Host)
	if err != nil {
		return false
	}
	context.AfterFunc(ctx, func() { _ = raw.Close() })
	conn := raw
	if isSecure(u) && cfg.TLS != nil {
		config := cfg.TLS()
		config.ServerName, config.NextProtos = cmp.Or(config.ServerName, u.Hostname()), nil
		conn = tls.Client(raw, config)
	}
	request := &http.Request{URL: &url.URL{Host: u.Host, Path: "/version"}, Close: true}
	if request.Write(conn) != nil {
		return false
	}
	response, err := http.ReadResponse(bufio.NewReader(io.LimitReader(conn, maxHeaderBytes)), request)
	if err != nil {
		return false
	}
	defer func() { _ = response.Body.Close() }()
	var version struct {
		Server string `json:"etcdserver"`
	}
	return json.NewDecoder(response.Body).Decode(&version) == nil && version.Server != ""
}
