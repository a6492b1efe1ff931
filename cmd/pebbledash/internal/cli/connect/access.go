package connect

import (
	"cmp"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/app/options"
	"github.com/pebbledash/pebbledash/pkg/pemfile"
	"github.com/pebbledash/pebbledash/storage/member"
)

// Access holds the endpoints of a connection, and its settings for TLS.
type Access struct {
	Endpoints                 []string
	CAFile, CertFile, KeyFile string
	ServerName                string
	SkipsVerify               bool
}

func (a *Access) hasTLS() bool {
	return a.CAFile != "" || a.CertFile != "" || a.KeyFile != "" || a.ServerName != "" || a.SkipsVerify
}

// flags returns the flags that have the same effect.
func (a *Access) flags() string {
	text := "--endpoints=" + strings.Join(a.Endpoints, ",")
	for _, flag := range [][2]string{{"cacert", a.CAFile}, {"cert", a.CertFile}, {"key", a.KeyFile}, {"tls-server-name", a.ServerName}} {
		if flag[1] != "" {
			text += " --" + flag[0] + "=" + flag[1]
		}
	}
	return text
}

// SelfSignedFile returns the certificate that a server with --auto-tls shows its clients.
func SelfSignedFile(dataDir string) string {
	return filepath.Join(dataDir, member.FixturesName, "client", "cert.pem")
}

func (m *Member) serverCertFile() string {
	return cmp.Or(m.flag("cert-file"), SelfSignedFile(m.flag("data-dir")))
}

// dialURLs returns the URLs at which a command reaches a listener of the member: those with TLS first, and among them the
// local ones.
func dialURLs(listen []url.URL) []url.URL {
	urls := slices.Clone(listen)
	for i, u := range urls {
		if isWildcard(u) {
			urls[i].Host = net.JoinHostPort("127.0.0.1", u.Port())
		}
	}
	rank := func(u url.URL) (n int) {
		if !options.Secure(u) {
			n += 2
		}
		if !options.IsLocal(u) {
			n++
		}
		return n
	}
	slices.SortStableFunc(urls, func(a, b url.URL) int { return rank(a) - rank(b) })
	return urls
}

func isWildcard(u url.URL) bool {
	network, _ := options.Address(u)
	return network == "tcp" && (u.Hostname() == "" || net.ParseIP(u.Hostname()).IsUnspecified())
}

// reach sets a's endpoint to one of the member's listeners, and fills in the certificates that a lacks.
func (m *Member) reach(a *Access, listen []url.URL) error {
	urls := dialURLs(listen)
	if len(urls) == 0 {
		return errors.New("it listens on no URL")
	}
	chosen := urls[0]
	if options.Secure(chosen) {
		secure := *a
		err := m.addCertificates(&secure)
		plain := slices.IndexFunc(urls, func(u url.URL) bool { return !options.Secure(u) })
		switch {
		case err == nil:
			*a = secure
			chosen = m.chooseByName(a, urls)
		case plain >= 0 && !a.hasTLS():
			chosen = urls[plain]
		default:
			return err
		}
	}
	a.Endpoints = []string{chosen.String()}
	return nil
}

// chooseByName returns a URL that the member's certificate names. If there is none, it sets a.ServerName instead.
func (m *Member) chooseByName(a *Access, urls []url.URL) url.URL {
	chain, err := readChain(m.serverCertFile())
	if err != nil || a.ServerName != "" || a.SkipsVerify {
		return urls[0]
	}
	// A ServerName would also apply to the other members that a command asks, so an advertised name is better.
	for _, u := range slices.Concat(urls, m.Options.Client.AdvertiseURLs) {
		isListening := slices.ContainsFunc(urls, func(own url.URL) bool { return own.Port() == u.Port() })
		if options.Secure(u) && isListening && chain[0].VerifyHostname(u.Hostname()) == nil {
			return u
		}
	}
	if names := chain[0].DNSNames; len(names) > 0 {
		a.ServerName = strings.Replace(names[0], "*", "any", 1)
	} else if len(chain[0].IPAddresses) > 0 {
		a.ServerName = chain[0].IPAddresses[0].String()
	}
	return urls[0]
}

// addCertificates fills in the files that a lacks for the member's listeners with TLS.
func (m *Member) addCertificates(a *Access) (err error) {
	if a.CAFile == "" && !a.SkipsVerify {
		if a.CAFile, err = m.findAuthority(); err != nil {
			return fmt.Errorf("%w; %s --cacert", err, remedy(err))
		}
	}
	if a.CertFile == "" && a.KeyFile == "" && m.flag("trusted-ca-file") != "" {
		if a.CertFile, a.KeyFile, err = m.findClientPair(); err != nil {
			return fmt.Errorf("it asks for a client certificate, and none is usable: %w; %s --cert and --key", err, remedy(err))
		}
	}
	return nil
}

// remedy returns the advice for a file that a command cannot use, up to the names of the flags.
func remedy(err error) string {
	if errors.Is(err, fs.ErrPermission) {
		return "run as root, or set"
	}
	return "set"
}

// findAuthority returns the file that verifies the member's certificate, or "" for the system's authorities.
func (m *Member) findAuthority() (string, error) {
	certFile := m.serverCertFile()
	if _, err := readChain(certFile); err != nil {
		return "", err
	}
	for _, caFile := range []string{m.flag("trusted-ca-file"), m.flag("from-cacert"), filepath.Join(filepath.Dir(certFile), "ca.crt")} {
		if isSigned, _ := HasSigned(caFile, certFile); caFile != "" && isSigned {
			return caFile, nil
		}
	}
	if isSigned, _ := HasSigned("", certFile); isSigned {
		return "", nil
	}
	return certFile, nil
}

// findClientPair returns the first certificate that the member would admit, and its key.
func (m *Member) findClientPair() (certFile, keyFile string, _ error) {
	// By default a mirror admits only its own certificate.
	pairs := [][2]string{{m.flag("from-cert"), m.flag("from-key")}}
	// These are the names of kubeadm, of manifests/systemd, of the chart, and of kube-apiserver's certificate.
	for _, name := range []string{"healthcheck-client", "client", "../client/tls", "../apiserver-etcd-client"} {
		base := filepath.Join(filepath.Dir(m.flag("trusted-ca-file")), name)
		if _, err := os.Stat(base + ".crt"); !errors.Is(err, fs.ErrNotExist) {
			pairs = append(pairs, [2]string{base + ".crt", base + ".key"})
		}
	}
	pairs = append(pairs, [2]string{m.flag("client-cert-file"), m.flag("client-key-file")}, [2]string{m.flag("cert-file"), m.flag("key-file")})
	var first error
	for _, pair := range pairs {
		if pair[0] == "" {
			continue
		}
		err := m.checkAdmits(pair[0], pair[1])
		if err == nil {
			return pair[0], pair[1], nil
		}
		first = cmp.Or(first, err)
	}
	return "", "", cmp.Or(first, errors.New("there is none beside its authority's"))
}

// checkAdmits returns an error if the member's authority or its allowed names exclude a client. It reads no revocation list.
func (m *Member) checkAdmits(certFile, keyFile string) error {
	if _, err := pemfile.LoadKeyPair(certFile, keyFile); err != nil {
		return err
	}
	leaf, check, err := prepareCheck(m.flag("trusted-ca-file"), certFile, x509.ExtKeyUsageClientAuth)
	if err != nil {
		return err
	}
	if _, err := leaf.Verify(check); err != nil {
		return fmt.Errorf("%s: %w", certFile, err)
	}
	rules := m.Options.Security.Client
	hasHost := slices.ContainsFunc(rules.AllowedHosts, func(host string) bool { return leaf.VerifyHostname(host) == nil })
	if len(rules.AllowedNames)+len(rules.AllowedHosts) > 0 && !hasHost && !slices.Contains(rules.AllowedNames, leaf.Subject.CommonName) {
		return fmt.Errorf("%s has none of the allowed names", certFile)
	}
	return nil
}

// HasSigned reports whether an authority has signed a certificate, even one that has expired. An empty caFile stands for the
// system's authorities.
func HasSigned(caFile, certFile string) (bool, error) {
	leaf, check, err := prepareCheck(caFile, certFile, x509.ExtKeyUsageAny)
	if err != nil {
		return false, err
	}
	for _, check.CurrentTime = range []time.Time{{}, leaf.NotBefore, leaf.NotAfter} {
		if _, err = leaf.Verify(check); err == nil {
			return true, nil
		}
	}
	if errors.As(err, new(x509.UnknownAuthorityError)) {
		return false, nil
	}
	return false, err
}

// prepareCheck returns a certificate, and the options that verify it against an authority.
func prepareCheck(caFile, certFile string, usage x509.ExtKeyUsage) (_ *x509.Certificate, check x509.VerifyOptions, _ error) {
	chain, err := readChain(certFile)
	if err != nil {
		return nil, check, err
	}
	check = x509.VerifyOptions{Intermediates: x509.NewCertPool(), KeyUsages: []x509.ExtKeyUsage{usage}}
	for _, cert := range chain[1:] {
		check.Intermediates.AddCert(cert)
	}
	if caFile != "" {
		check.Roots, err = pemfile.LoadCertPool(caFile)
	}
	return chain[0], check, err
}

// readChain returns the certificates in a file. There is at least one.
func readChain(file string) (chain []*x509.Certificate, _ error) {
	content, err := pemfile.Read(file)
	if err != nil {
		return nil, err
	}
	for block, rest := pem.Decode(content); block != nil; block, rest = pem.Decode(rest) {
		if cert, err := x509.ParseCertificate(block.Bytes); err == nil {
			chain = append(chain, cert)
		}
	}
	if len(chain) == 0 {
		return nil, fmt.Errorf("there is no certificate in %s", file)
	}
	return chain, nil
}

// serves reports whether an endpoint is an address of the member, and whether a command must use TLS there.
func (m *Member) serves(endpoint string) (isOwn, isSecure bool) {
	hasScheme := strings.Contains(endpoint, "://")
	if !hasScheme {
		endpoint = "https://" + endpoint
	}
	named, err := url.Parse(endpoint)
	if err != nil || m.err != nil {
		return false, false
	}
	o := m.Options
	hasPlain := false
	for _, u := range slices.Concat(o.Client.ListenURLs, o.Client.AdvertiseURLs, o.Monitoring.ListenOperatorsURLs, o.Groups.ListenURLs.URLs()) {
		if leadsTo(*named, u) {
			isSecure = isSecure || options.Secure(u)
			hasPlain = hasPlain || !options.Secure(u)
		}
	}
	return isSecure || hasPlain, isSecure && options.Secure(*named) && (hasScheme || !hasPlain)
}

// leadsTo reports whether a URL that the user has named has the address of a listener. It asks no name server.
func leadsTo(named, listener url.URL) bool {
	if options.SameAddress(named, listener) {
		return true
	}
	addressOf := func(u url.URL) net.IP {
		if u.Hostname() == "localhost" {
			return net.IPv4(127, 0, 0, 1)
		}
		return net.ParseIP(u.Hostname())
	}
	ip := addressOf(named)
	if ip == nil || named.Port() != listener.Port() {
		return false
	}
	if !isWildcard(listener) {
		return ip.Equal(addressOf(listener))
	}
	own, _ := net.InterfaceAddrs() // Without them, only the loopback addresses count.
	return ip.IsLoopback() || slices.ContainsFunc(own, func(a net.Addr) bool {
		subnet, ok := a.(*net.IPNet)
		return ok && subnet.IP.Equal(ip)
	})
}
