package peer

import (
	"cmp"
	"context"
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
	if err != nil {
		return false
	}
	var nd net.Dialer
	if cfg.canReach(u.Hostname()) {
		nd.LocalAddr = net.TCPAddrFromAddrPort(netip.AddrPortFrom(cfg.Addr, 0))
	}
	transport := &http.Transport{DialContext: nd.DialContext, DisableKeepAlives: true}
	defer transport.CloseIdleConnections()
	if isSecure(u) && cfg.TLS != nil {
		transport.TLSClientConfig = cfg.TLS()
		transport.TLSClientConfig.NextProtos = nil
	}
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, rawURL+"/version", http.NoBody)
	if err != nil {
		return false
	}
	response, err := transport.RoundTrip(request)
	if err != nil {
		return false
	}
	defer func() { _ = response.Body.Close() }()
	var version struct {
		Server string `json:"etcdserver"`
	}
	return json.NewDecoder(io.LimitReader(response.Body, maxHeaderBytes)).Decode(&version) == nil && version.Server != ""
}
