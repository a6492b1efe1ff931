//go:build linux

package process

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"os"
	"path/filepath"
	"strings"

	"github.com/pebbledash/pebbledash/pkg/testing/certs"
)

// Options holds the settings that all members of a cluster share.
type Options struct {
	Args []string
	// TLS turns on mutual TLS, for clients and between members.
	TLS bool
	// MemoryBytes, if not 0, limits each member's memory, including the files that the kernel caches for it.
	MemoryBytes int64
	// HasConsole gives each member a port for operators, with the console. etcd has none.
	HasConsole bool

	clientTLS *tls.Config
	// apiServerArgs give kube-apiserver its certificates.
	apiServerArgs []string
	// mirrorArgs give a mirror the certificates for its source.
	mirrorArgs []string
}

// issueCertificates writes certificates to dir, and adds their flags.
func (o *Options) issueCertificates(dir string) error {
	ca, err := certs.New(dir, "benchmarks")
	if err != nil {
		return err
	}
	for _, flag := range []string{"--", "--peer-"} {
		o.Args = append(o.Args, flag+"cert-file="+ca.Path("member.crt"), flag+"key-file="+ca.Path("member.key"),
			flag+"trusted-ca-file="+ca.Path("ca.crt"), flag+"client-cert-auth")
	}
	o.apiServerArgs = []string{"--etcd-cafile=" + ca.Path("ca.crt"), "--etcd-certfile=" + ca.Path("member.crt"), "--etcd-keyfile=" + ca.Path("member.key")}
	o.mirrorArgs = []string{
		"--from-cacert=" + ca.Path("ca.crt"), "--from-cert=" + ca.Path("member.crt"), "--from-key=" + ca.Path("member.key"),
		"--client-cert-allowed-cn=member,kube-apiserver",
	}
	o.clientTLS, err = ca.Client("kube-apiserver")
	return errors.Join(err, ca.Issue("member", "member", "127.0.0.1"))
}

// LoadClientTLS returns a client's configuration for the cluster that [Start] has started in dir. It serves clients in
// other processes, and has the certificate of [Cluster.APIServerArgs].
func LoadClientTLS(dir string) (*tls.Config, error) {
	pair, err := tls.LoadX509KeyPair(filepath.Join(dir, "member.crt"), filepath.Join(dir, "member.key"))
	if err != nil {
		return nil, err
	}
	authority, err := os.ReadFile(filepath.Join(dir, "ca.crt"))
	if err != nil {
		return nil, err
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(authority)
	return &tls.Config{MinVersion: tls.VersionTLS12, RootCAs: roots, Certificates: []tls.Certificate{pair}}, nil
}

// APIServerArgs returns the flags with which kube-apiserver uses all members.
func (c Cluster) APIServerArgs() []string {
	return append([]string{"--etcd-servers=" + c.clientURLs()}, c[0].options.apiServerArgs...)
}

func (c Cluster) clientURLs() string {
	var urls []string
	for _, s := range c {
		urls = append(urls, s.member.Endpoint())
	}
	return strings.Join(urls, ",")
}

func url(isTLS bool, address string) string {
	if isTLS {
		return "https://" + address
	}
	return "http://" + address
}
