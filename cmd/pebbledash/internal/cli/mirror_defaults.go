package cli

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"net/url"
	"slices"
	"strings"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/app/options"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/connect"
	"github.com/pebbledash/pebbledash/gateway/migrate"
)

// The default ports of a mirror are etcd's and a member's plus portOffset. Those of an earlier copy are as much higher again.
const (
	portOffset          = 100
	mirrorClientPort    = 2379 + portOffset
	mirrorPeerPort      = 2380 + portOffset
	mirrorMetricsPort   = 2381 + portOffset
	mirrorOperatorsPort = 2383 + portOffset
)

// defaultSource fills in the source and its certificates on a node of kubeadm.
func (f *mirrorFlags) defaultSource(needsURLs bool) error {
	from := &f.from
	if from.insecureSkipVerify || slices.ContainsFunc(from.urls, isPlainURL) {
		return nil
	}
	node, isExternal := kubeadmSource()
	if len(from.urls) == 0 && !from.hasTLSFlags() {
		from.urls = node.urls
	}
	if len(from.urls) == 0 && isExternal && needsURLs {
		return errors.New("this node's etcd is external; give kube-apiserver's --etcd-servers as --from, and if the mirror does not find " +
			"them, its --etcd-cafile, --etcd-certfile and --etcd-keyfile as --from-cacert, --from-cert and --from-key")
	}
	switch {
	case node.caFile == "":
	case !from.hasTLSFlags():
		from.caFile = node.caFile
		from.certFile = node.certFile
		from.keyFile = node.keyFile
		f.isOnKubeadm = true
	case from.caFile == "" && from.certFile != "":
		if isSigned, _ := connect.HasSigned(node.caFile, from.certFile); isSigned {
			from.caFile = node.caFile
			f.isOnKubeadm = true
		}
	}
	return nil
}

// needsCert reports whether the mirror must ask its clients for certificates.
func (f *mirrorFlags) needsCert(dir migrate.DirInfo) bool {
	if f.all.Changed("client-cert-auth") {
		return f.member.Security.Client.ClientCertAuth
	}
	return f.from.certFile != "" || dir.NeedsCert
}

// setDefault sets a flag that the operator has not set.
func (f *mirrorFlags) setDefault(name, value string) {
	if !f.all.Changed(name) {
		_ = f.all.Set(name, value) // The callers' values are valid.
	}
}

// defaultListeners fills in the mirror's URLs and certificates. The peer port gives access to all data. So a mirror that
// guards its client port has none, unless the flags or kubeadm's files say how.
func (f *mirrorFlags) defaultListeners(dir migrate.DirInfo) (hasPeerPort bool, err error) {
	security := f.member.Security
	if f.needsCert(dir) {
		if err := f.defaultCertificates(dir); err != nil {
			return false, err
		}
	}
	isGuarded := f.needsCert(dir) || f.from.user != "" || dir.HasPassword
	hasPeerPort = f.all.Changed("listen-peer-urls") || security.Peer.TrustedCAFile != "" || !isGuarded
	address := func(hasCert bool, port int) string {
		if dir.IsEarlier {
			port += portOffset
		}
		if hasCert {
			return fmt.Sprint("https://127.0.0.1:", port)
		}
		return fmt.Sprint("http://127.0.0.1:", port)
	}
	hasCert := security.Client.CertFile != "" || security.Client.AutoTLS
	// With a client port of its own choice, this may be one of several mirrors on the machine.
	hasDefaultPorts := !f.all.Changed("listen-client-urls")
	if hasDefaultPorts {
		f.setDefault("listen-metrics-urls", address(false, mirrorMetricsPort))
	}
	if hasDefaultPorts || f.member.Monitoring.Console {
		f.setDefault("listen-operators-urls", address(hasCert, mirrorOperatorsPort))
	}
	if len(f.member.Monitoring.ListenOperatorsURLs) > 0 {
		f.setDefault("console", "true")
	}
	f.setDefault("listen-client-urls", address(hasCert, mirrorClientPort))
	f.setDefault("listen-peer-urls", address(security.Peer.CertFile != "" || security.Peer.AutoTLS, mirrorPeerPort))
	f.setDefault("advertise-client-urls", advertised(f.member.Client.ListenURLs))
	f.setDefault("initial-advertise-peer-urls", advertised(f.member.Member.ListenPeerURLs))
	return hasPeerPort, nil
}

// defaultCertificates makes the mirror verify its clients as the source does. See also [mirrorFlags.admission].
func (f *mirrorFlags) defaultCertificates(dir migrate.DirInfo) error {
	security := f.member.Security
	if security.Client.TrustedCAFile == "" {
		if f.from.caFile == "" || (!dir.IsPromoted && f.isOtherAuthority(f.from.caFile)) {
			return errors.New("the source asks for a certificate, so the mirror must too; name the authority of its clients with " +
				"--trusted-ca-file, or with --from-cacert if that has also signed the source's certificate")
		}
		if err := f.all.Set("trusted-ca-file", f.from.caFile); err != nil {
			return err
		}
	}
	f.isCertAuthImplied = !f.all.Changed("client-cert-auth")
	f.setDefault("client-cert-auth", "true")
	hasKubeadmFile := func(name string) bool {
		return f.from.caFile == kubeadmFile("ca.crt") && fileExists(kubeadmFile(name))
	}
	switch {
	case security.Client.CertFile != "" || security.Client.AutoTLS:
	case hasKubeadmFile("server.key"):
		f.setDefault("cert-file", kubeadmFile("server.crt"))
		f.setDefault("key-file", kubeadmFile("server.key"))
	default:
		f.setDefault("auto-tls", "true")
		f.setDefault("self-signed-cert-validity", "10")
	}
	if security.Peer.CertFile == "" && !security.Peer.AutoTLS && hasKubeadmFile("peer.key") {
		f.setDefault("peer-cert-file", kubeadmFile("peer.crt"))
		f.setDefault("peer-key-file", kubeadmFile("peer.key"))
		f.setDefault("peer-trusted-ca-file", f.from.caFile)
		f.setDefault("peer-client-cert-auth", "true")
	}
	return nil
}

// advertised returns the listen URLs as a flag's value, with this machine's address in place of a wildcard.
func advertised(listen []url.URL) string {
	urls := slices.Clone(listen)
	for i, u := range urls {
		if net.ParseIP(u.Hostname()).IsUnspecified() {
			urls[i].Host = net.JoinHostPort(cmp.Or(hostAddress(), "localhost"), u.Port())
		}
	}
	return strings.Join(options.Strings(urls), ",")
}
