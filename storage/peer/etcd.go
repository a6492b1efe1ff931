package peer

import (
	"bufio"
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"strings"
)

// maxEtcdReplyBytes limits the answer to AskEtcd.
const maxEtcdReplyBytes = 1 << 20

// IsEtcd reports whether etcd answers at a peer URL. etcd tells its version there over HTTP/1, which a Transport does not
// speak.
func IsEtcd(ctx context.Context, rawURL string, cfg DialConfig) bool {
	version, _ := EtcdVersion(ctx, rawURL, cfg)
	return version != ""
}

// EtcdVersion returns the version of the etcd at a peer URL.
func EtcdVersion(ctx context.Context, rawURL string, cfg DialConfig) (string, error) {
	cfg = cfg.withDefaults()
	ctx, cancel := cfg.WithTimeout(ctx, cfg.Timeout, rawURL)
	defer cancel()
	var version struct {
		Server string `json:"etcdserver"`
	}
	_, err := AskEtcd(ctx, rawURL, cfg, "/version", "", &version)
	return version.Server, err
}

// AskEtcd gets a page from etcd's peer URL, and decodes its JSON. It returns the cluster's ID, if the page tells it.
func AskEtcd(ctx context.Context, rawURL string, cfg DialConfig, path, body string, reply any) (clusterID uint64, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	u, err := url.Parse(rawURL)
	if err != nil {
		return 0, err
	}
	network := "tcp"
	address := u.Host
	if u.Scheme == "unix" || u.Scheme == "unixs" {
		network = "unix"
		address = u.Host + u.Path
	}
	// Do not use http.Transport. It prints a line when a member greets it with HTTP/2.
	raw, err := cfg.dial(ctx, network, address, func() {})
	if err != nil {
		return 0, err
	}
	context.AfterFunc(ctx, func() { _ = raw.Close() })
	conn := raw
	if isSecure(u) && cfg.TLS != nil {
		config := cfg.TLS()
		config.ServerName = cmp.Or(config.ServerName, u.Hostname())
		config.NextProtos = nil
		conn = tls.Client(raw, config)
	}
	request := &http.Request{URL: &url.URL{Host: cmp.Or(u.Host, "localhost"), Path: path}, Close: true}
	if body != "" {
		request.Body = io.NopCloser(strings.NewReader(body))
		request.ContentLength = int64(len(body))
	}
	if err := request.Write(conn); err != nil {
		return 0, cmp.Or(ctx.Err(), err)
	}
	response, err := http.ReadResponse(bufio.NewReader(io.LimitReader(conn, maxEtcdReplyBytes)), request)
	if err != nil {
		return 0, cmp.Or(ctx.Err(), err)
	}
	defer func() { _ = response.Body.Close() }()
	if response.StatusCode != http.StatusOK {
		return 0, fmt.Errorf("%s%s answers with status %d", rawURL, path, response.StatusCode)
	}
	clusterID, _ = strconv.ParseUint(response.Header.Get("X-Etcd-Cluster-Id"), 16, 64)
	return clusterID, json.NewDecoder(response.Body).Decode(reply)
}
