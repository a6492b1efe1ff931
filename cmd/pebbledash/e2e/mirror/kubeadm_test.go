package mirror

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// A node has the files of a control-plane node of kubeadm. Its commands see them as /etc.
type node struct {
	t      *testing.T
	etc    string
	source *source
}

func newNode(t *testing.T) *node {
	t.Helper()
	n := &node{t: t, etc: t.TempDir(), source: startSource(t, sourceConfig{hasTLS: true})}
	require.NoError(t, os.MkdirAll(n.path("pki/etcd"), 0o700))
	require.NoError(t, os.MkdirAll(n.path("manifests"), 0o700))
	n.install("ca.crt", "pki/etcd/ca.crt")
	return n
}

func (n *node) path(name string) string { return filepath.Join(n.etc, "kubernetes", name) }

func (n *node) install(from, to string) {
	require.NoError(n.t, os.Link(n.source.authority.Path(from), n.path(to)))
}

func (n *node) installPair(from, to string) {
	n.install(from+".crt", to+".crt")
	n.install(from+".key", to+".key")
}

func (n *node) sourceURL() string { return n.source.links[n.source.members[0]].url }

// writePod replaces the manifest of a static pod in one step.
func (n *node) writePod(program string, flags ...string) {
	pod := fmt.Sprintf("kind: Pod\nspec:\n  containers:\n  - command:\n    - %s\n    - %s\n", program, strings.Join(flags, "\n    - "))
	require.NoError(n.t, os.WriteFile(n.path("new"), []byte(pod), 0o600))
	require.NoError(n.t, os.Rename(n.path("new"), n.path("manifests/"+program+".yaml")))
}

func (n *node) launcher() []string {
	return []string{"unshare", "--map-root-user", "--mount", "sh", "-ec", `mount --bind "$0" /etc; exec "$@"`, n.etc}
}

// try runs the program on the node.
func (n *node) try(args ...string) (string, error) {
	words := slices.Concat(n.launcher(), []string{target.Path}, args)
	return try(n.t, words[0], words[1:]...)
}

// newMirror returns a mirror on the node that has no flags for certificates.
func (n *node) newMirror(args ...string) *mirror {
	m := newMirror(n.t, n.source.authority)
	m.args = args
	m.launcher = n.launcher()
	return m
}

func replaceInFile(t *testing.T, path, old, replacement string) {
	t.Helper()
	text, err := os.ReadFile(path)
	require.NoError(t, err)
	require.Contains(t, string(text), old)
	require.NoError(t, os.WriteFile(path, []byte(strings.Replace(string(text), old, replacement, 1)), 0o600))
}

// startStackedMirror starts a mirror on a node with its own etcd. It returns the flags in etcd's manifest.
func startStackedMirror(t *testing.T) (*node, *mirror, []string) {
	t.Helper()
	n := newNode(t)
	n.installPair("client", "pki/etcd/healthcheck-client")
	n.installPair("server", "pki/etcd/server")
	n.installPair("server", "pki/etcd/peer")
	const ca = "/etc/kubernetes/pki/etcd/ca.crt"
	flags := []string{"--listen-client-urls=" + n.sourceURL(), "--client-cert-auth=true", "--trusted-ca-file=" + ca, "--peer-trusted-ca-file=" + ca}
	n.writePod("etcd", flags...)
	m := n.newMirror("--from=" + strings.TrimPrefix(n.sourceURL(), "https://"))
	m.peerURL = freeURL(t, "https")
	m.start()
	m.awaitInStep(n.source)
	return n, m, flags
}

// askPeerPort waits for the greeting that an admitted member gets.
func (m *mirror) askPeerPort(ctx context.Context, config *tls.Config) error {
	conn, err := (&tls.Dialer{Config: config}).DialContext(ctx, "tcp", strings.TrimPrefix(m.peerURL, "https://"))
	if err != nil {
		return err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	if _, err := conn.Write([]byte("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")); err != nil {
		return err
	}
	return errorOf(conn.Read(make([]byte, 1)))
}

func TestKubeadmAdmitsWhomEtcdAdmits(t *testing.T) {
	begin(t)
	n, m, flags := startStackedMirror(t)
	otherNode := issue(t, n.source.authority, "other", "kube-apiserver-etcd-client")
	m.awaitAdmitted(otherNode)

	n.writePod("etcd", append(flags, "--client-crl-file=/etc/kubernetes/pki/etcd/crl.der")...)
	await(t, "the mirror to follow the manifest", func(ctx context.Context) error {
		if m.readSecret(ctx, otherNode) == nil {
			return errors.New("the certificate is admitted")
		}
		return m.checkLogged("etcd's manifest has --client-crl-file")
	})
	m.checkRefused(otherNode)
	n.writePod("etcd", flags...)
	m.awaitAdmitted(otherNode)

	// The manual stops etcd by moving its manifest away.
	require.NoError(t, os.Remove(n.path("manifests/etcd.yaml")))
	n.source.kill(n.source.members...)
	require.Contains(t, m.promoteByCommand(), "every certificate of etcd's authority")
	m.stop()
	m.start()
	m.awaitAdmitted(otherNode)
	require.NoError(t, m.askPeerPort(t.Context(), otherNode))
}

func TestKubeadmWithRevokedCertificates(t *testing.T) {
	begin(t)
	n, m, flags := startStackedMirror(t)
	m.stop()
	n.writePod("etcd", append(flags, "--peer-crl-file=/etc/kubernetes/pki/etcd/crl.der")...)
	m.start()
	m.awaitInStep(n.source)
	require.NoError(t, os.Remove(n.path("manifests/etcd.yaml")))
	n.source.kill(n.source.members...)
	require.Regexp(t, `(?s)only the certificate.*no other members.*--peer-cert-allowed-cn`, m.promoteByCommand())
	member := issue(t, n.source.authority, "other", "n2")
	m.checkRefused(member)
	require.Error(t, m.askPeerPort(t.Context(), member))
	require.ErrorContains(t, errorOf(m.client.MemberAdd(t.Context(), []string{freeURL(t, "https")})), "--peer-cert-allowed-cn")
	m.stop()
	m.args = append(m.args, "--peer-cert-allowed-cn=server,n2")
	m.start()
	await(t, "the member to be admitted", func(ctx context.Context) error { return m.askPeerPort(ctx, member) })
}

func TestKubeadmWithExternalEtcd(t *testing.T) {
	begin(t)
	n := newNode(t)
	n.installPair("client", "pki/apiserver-etcd-client")
	m := n.newMirror()
	_, err := n.try(m.commandLine()...)
	require.ErrorContains(t, err, "exit status 64")
	require.ErrorContains(t, err, "--etcd-servers as --from")

	const pki = "/etc/kubernetes/pki/"
	n.writePod("kube-apiserver", "--etcd-servers="+n.sourceURL(), "--etcd-cafile="+pki+"etcd/ca.crt",
		"--etcd-certfile="+pki+"apiserver-etcd-client.crt", "--etcd-keyfile="+pki+"apiserver-etcd-client.key")
	m.start()
	m.clientFlags[0] = "--cacert=" + filepath.Join(m.dir, "fixtures/client/cert.pem")
	var out string
	await(t, "the mirror to be in step", func(context.Context) (err error) {
		if out, err = m.try("mirror", "status"); err == nil && !strings.Contains(out, "in step") {
			return errors.New(out)
		}
		return err
	})
	require.Contains(t, out, "only the certificate "+pki+"apiserver-etcd-client.crt")
	require.Contains(t, out, "cert.pem as --etcd-cafile")
}
