package mirror

import (
	"context"
	"crypto/tls"
	"fmt"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/pebbledash/pebbledash/pkg/pemfile"
	"github.com/pebbledash/pebbledash/pkg/testing/certs"
	"github.com/pebbledash/pebbledash/pkg/testing/etcdclient"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// issue writes a client's certificate, and returns its configuration.
func issue(t *testing.T, a *certs.Authority, file, commonName string) *tls.Config {
	t.Helper()
	require.NoError(t, a.Issue(file, commonName))
	config, err := pemfile.LoadClientTLS("", a.Path("ca.crt"), a.Path(file+".crt"), a.Path(file+".key"))
	require.NoError(t, err)
	return config
}

// readSecret reads the secret on a new connection.
func (m *mirror) readSecret(ctx context.Context, config *tls.Config) error {
	conn := etcdclient.Connect(m.t, config, m.clientURL)[0]
	return errorOf(pb.NewKVClient(conn).Range(ctx, &pb.RangeRequest{Key: []byte(secretKey)}))
}

// awaitAdmitted waits until the client can read at the client port and at the console's.
func (m *mirror) awaitAdmitted(config *tls.Config) {
	m.t.Helper()
	await(m.t, "a certificate to be admitted", func(ctx context.Context) error {
		require.NoError(m.t, m.process.CheckRunning())
		if err := m.readSecret(ctx, config); err != nil {
			return err
		}
		return errorOf(server.Fetch(ctx, config, m.consoleURL+"/console/keys"))
	})
}

// checkRefused checks that the mirror, which serves others, refuses the client at all its ports.
func (m *mirror) checkRefused(config *tls.Config) {
	m.t.Helper()
	require.Error(m.t, m.readSecret(m.t.Context(), config))
	for _, page := range append(secretPages, "/console/keys") {
		code, _, err := server.Get(m.t.Context(), config, m.consoleURL+page)
		require.NoError(m.t, err)
		require.Equal(m.t, http.StatusUnauthorized, code, page)
	}
}

func (m *mirror) checkLogged(text string) error {
	if !strings.Contains(m.log(), text) {
		return fmt.Errorf("the log lacks %q", text)
	}
	return nil
}

func TestAdmitsOnlyItsOwnCertificate(t *testing.T) {
	begin(t)
	s := startSource(t, sourceConfig{hasTLS: true})
	a := s.authority
	s.put(secretKey, configMap("private", secretText))
	// The source might have revoked a certificate with the mirror's own name.
	namesake := issue(t, a, "namesake", "root")
	apiServer := issue(t, a, "apiserver", "kube-apiserver")
	m := startMirror(s, "--audit-webhook-allowed-cn=kube-apiserver")
	m.awaitInStep(s)
	m.awaitAdmitted(m.tls)
	m.checkRefused(namesake)
	m.checkRefused(apiServer)
	require.Regexp(t, `refused a certificate.*kube-apiserver.*--client-cert-allowed-cn=root,NAME`, m.log())
	_, err := try(t, target.Path, "mirror", "status", "--endpoints="+m.clientURL,
		"--cacert="+a.Path("ca.crt"), "--cert="+a.Path("namesake.crt"), "--key="+a.Path("namesake.key"))
	require.ErrorContains(t, err, "--from-cert")

	events := strings.NewReader(`{"kind":"EventList","apiVersion":"audit.k8s.io/v1","items":[]}`)
	request, err := http.NewRequestWithContext(t.Context(), http.MethodPost, m.consoleURL+"/audit", events)
	require.NoError(t, err)
	request.Header.Set("Content-Type", "application/json")
	answer, err := (&http.Transport{TLSClientConfig: apiServer, DisableKeepAlives: true}).RoundTrip(request)
	require.NoError(t, err)
	require.NoError(t, answer.Body.Close())
	require.Equal(t, http.StatusOK, answer.StatusCode, "the audit webhook")

	// A renewal ends the right of the old certificate, also on its open connection.
	renewed := issue(t, a, "client", "root")
	m.awaitAdmitted(renewed)
	m.checkRefused(m.tls)
	await(t, "the old connection to end", func(context.Context) error { return m.checkLogged("closing a connection") })

	// A promotion says beforehand that it admits nobody else.
	s.kill(s.members...)
	m.kill()
	m.start()
	m.awaitAdmitted(renewed)
	require.Regexp(t, `admits: +only the certificate `+a.Path("client.crt")+`.*--admit-all-certs`, m.run("mirror", "status"))
	require.Contains(t, m.promoteByCommand(), "only the certificate")
	m.awaitAdmitted(renewed)
	m.checkRefused(apiServer)
	m.kill()
	m.args = append(m.args, "--client-cert-allowed-cn=kube-apiserver")
	m.start()
	m.awaitAdmitted(apiServer)
}

// promoteByCommand promotes a mirror whose source is gone, and returns the command's output.
func (m *mirror) promoteByCommand() string {
	m.t.Helper()
	return m.run("mirror", "promote", "--yes", "--source-lost")
}

func TestAdmitsWhomItsFlagsName(t *testing.T) {
	begin(t)
	s := startSource(t, sourceConfig{hasTLS: true})
	a := s.authority
	named := issue(t, a, "named", "named")
	other := issue(t, a, "other", "other")
	own, err := certs.New(t.TempDir(), "own")
	require.NoError(t, err)
	ofOwn := issue(t, own, "client", "client")
	ofOwn.RootCAs = named.RootCAs
	m := newMirror(t, a, s.fromFlags(s.members...)...)
	base := m.args
	for _, c := range []struct {
		flags             []string
		admitted, refused *tls.Config
	}{
		{[]string{"--client-cert-allowed-cn=named"}, named, other},
		{[]string{"--admit-all-certs"}, other, ofOwn},
		{[]string{"--trusted-ca-file=" + own.Path("ca.crt")}, ofOwn, other},
		{[]string{"--trusted-ca-file=" + a.Path("ca.crt"), "--client-cert-auth"}, m.tls, other},
	} {
		m.args = slices.Concat(base, c.flags)
		m.start()
		m.awaitAdmitted(c.admitted)
		m.checkRefused(c.refused)
		m.stop()
	}

	// A flag that is missing at one start opens nothing.
	m.args = slices.DeleteFunc(m.args, func(arg string) bool {
		return strings.HasPrefix(arg, "--from-cert") || strings.HasPrefix(arg, "--from-key")
	})
	require.Contains(t, checkExits(t, m.commandLine()...), "--admit-all-certs")
	m.args = slices.Concat(base, []string{"--admit-all-certs", "--client-cert-allowed-cn=named"})
	require.Contains(t, checkExits(t, m.commandLine()...), "excludes")
}

// editNotes replaces a text in the file MIRROR of a stopped mirror.
func (m *mirror) editNotes(old, replacement string) {
	m.t.Helper()
	replaceInFile(m.t, filepath.Join(m.dir, "MIRROR"), old, replacement)
}

// The directories of older releases do not record who was admitted.
func TestAdmissionOfOlderDirectories(t *testing.T) {
	begin(t)
	s := startSource(t, sourceConfig{hasTLS: true})
	a := s.authority
	other := issue(t, a, "other", "other")
	m := startMirror(s)
	m.awaitInStep(s)
	m.stop()
	s.kill(s.members...)

	m.editNotes(`"admitted": "own"`, `"earlier": true`)
	earlier := newMirror(t, a, "--trusted-ca-file="+a.Path("ca.crt"))
	earlier.dir = m.dir
	require.Contains(t, checkExits(t, earlier.commandLine()...), "--from-cert")
	m.start()
	m.awaitAdmitted(m.tls)
	m.checkRefused(other)
	m.promoteByCommand()
	m.stop()
	m.start()
	m.awaitAdmitted(m.tls)
	m.checkRefused(other)
	m.stop()

	// The upgrade of a promoted mirror must not lock kube-apiserver out.
	m.editNotes(`"admitted": "own"`, `"admitted": ""`)
	m.start()
	m.awaitAdmitted(other)
}

func TestPlannedMoveSaysWhoIsAdmitted(t *testing.T) {
	begin(t)
	s := startSource(t, sourceConfig{hasTLS: true})
	a := s.authority
	m := startMirror(s)
	m.awaitInStep(s)
	out := run(t, target.Path, append(s.fromFlags(s.members...), "migrate", "finish", "--work-dir="+t.TempDir(), "--to="+m.clientURL,
		"--to-cacert="+a.Path("ca.crt"), "--to-cert="+a.Path("client.crt"), "--to-key="+a.Path("client.key"))...)
	require.Regexp(t, `(?s)the mirror admits only the certificate.*finished`, out)
}
