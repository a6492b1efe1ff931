package options

import (
	"errors"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// A repeat of each of etcd's flags has the value of the last one alone. Only --feature-gates adds up in etcd.
func TestRepeatedFlagsOfEtcd(t *testing.T) {
	values := map[string][2]string{
		"string": {"a", "b"}, "strings": {"a", "b"}, "urls": {"http://127.0.0.1:1", "http://127.0.0.1:2"},
		"bool": {"true", "false"}, "duration": {"1s", "2s"},
	}
	numLists := 0
	for line := range strings.Lines(etcdNames) {
		fields := strings.Fields(line)
		name := fields[1]
		if fields[0] != "flag" || name == "feature-gates" {
			continue
		}
		_, once := allFlags()
		_, twice := allFlags()
		kind := once.Lookup(name).Value.Type()
		pair, ok := values[kind]
		if !ok {
			pair = [2]string{"1", "2"}
		}
		require.NoError(t, errors.Join(once.Set(name, pair[1]), twice.Set(name, pair[0]), twice.Set(name, pair[1])), name)
		require.Equal(t, once.Lookup(name).Value.String(), twice.Lookup(name).Value.String(), name)
		if kind == "strings" {
			numLists++
		}
	}
	require.GreaterOrEqual(t, numLists, 5)
}

func TestRepeatedNamesAreReported(t *testing.T) {
	cfg, errs := parse([]string{"--trusted-ca-file=ca", "--client-cert-allowed-cn=a,b", "--client-cert-allowed-cn=b"}, nil)
	require.Empty(t, errs)
	require.Equal(t, []string{"b"}, cfg.TLS.AllowedNames)
	require.Contains(t, strings.Join(cfg.Warnings, "\n"), "to keep a, add it to that list")
}

func TestAmbiguousFlags(t *testing.T) {
	const (
		a      = "http://127.0.0.1:1"
		b      = "http://127.0.0.1:2"
		secure = "https://127.0.0.1:1"
	)
	common := []string{"--cert-file=c", "--key-file=k", "--trusted-ca-file=ca", "--advertise-client-urls=" + a}
	for _, c := range []struct {
		args, environ []string
		// want is a part of the error, or "" if the flags are accepted.
		want string
	}{
		{args: []string{"--client-cert-allowed-hostname="}, want: "is empty"},
		{args: []string{"--client-cert-allowed-hostname=a", "--client-cert-allowed-hostname=,"}, want: "is empty"},
		{environ: []string{`ETCD_CLIENT_CERT_ALLOWED_HOSTNAME=""`}, want: "is empty"},
		{environ: []string{"ETCD_CLIENT_CERT_ALLOWED_HOSTNAME="}},
		{args: []string{"--peer-cert-allowed-cn="}}, // It has no effect without an authority.
		{args: []string{"--client-cert-allowed-hostname=a, b"}, want: "has a blank"},
		{args: []string{"--peer-trusted-ca-file=ca", `--peer-cert-allowed-cn="Doe, John",Jane Doe`}},
		{args: []string{"--listen-client-urls=http://0.0.0.0:1"}, want: "anybody could connect to http://0.0.0.0:1"},
		{args: []string{"--listen-client-urls=" + secure + ",http://0.0.0.0:2"}},
		{args: []string{"--host-whitelist="}, want: "is empty"},
		{args: []string{"--host-whitelist=", "--listen-client-urls=" + secure}},
		{args: []string{"--listen-client-urls=" + a + "," + b, "--listen-client-urls=" + a}, want: "keep " + b},
		{args: []string{"--listen-metrics-urls=" + b, "--listen-metrics-urls="}, want: "keep " + b},
		{args: []string{"--listen-metrics-urls=" + b, "--listen-metrics-urls=", "--listen-metrics-urls=" + a}},
		{args: []string{"--listen-operators-urls=" + b, "--listen-operators-urls="}},
		{args: []string{"--listen-client-urls=" + secure, "--listen-client-http-urls=" + a}, want: "cannot share"},
		{args: []string{"--listen-client-urls=" + secure + "," + a, "--listen-client-http-urls=" + b}, want: "only TLS there"},
	} {
		_, errs := parse(append(common, c.args...), c.environ)
		if c.want == "" {
			require.Empty(t, errs, "%v", c)
		} else {
			require.ErrorContains(t, errors.Join(errs...), c.want, "%v", c)
		}
	}
}
