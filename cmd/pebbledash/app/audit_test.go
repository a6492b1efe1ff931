package app

import (
	"path/filepath"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/certs"
)

func TestMissingFlagsDeleteNothing(t *testing.T) {
	dir := t.TempDir()
	ca, err := certs.New(dir, "ca")
	require.NoError(t, err)
	require.NoError(t, ca.Issue("member", "member", "127.0.0.1"))
	at := freeAddresses(t, 3)
	flags := []string{
		"--data-dir=" + filepath.Join(dir, "data"), "--resource-groups=", "--listen-operators-urls=https://" + at[2],
		"--listen-client-urls=https://" + at[0], "--advertise-client-urls=https://" + at[0],
		"--listen-peer-urls=http://" + at[1], "--initial-advertise-peer-urls=http://" + at[1],
		"--cert-file=" + ca.Path("member.crt"), "--key-file=" + ca.Path("member.key"), "--trusted-ca-file=" + ca.Path("ca.crt"),
	}
	logOf := func(more ...string) string {
		m := start(t, nil, slices.Concat(flags, more)...)
		m.waitReady(t)
		m.cancel()
		require.NoError(t, m.result(t))
		return m.log.String()
	}
	const inherits = "the history keeps its last limits"
	require.NotContains(t, logOf("--audit-webhook-allowed-cn=a", "--history-retention=7d", "--history-max-bytes=2Gi", "--etcd-prefix=/own"), inherits)

	log := logOf()
	require.DirExists(t, filepath.Join(dir, "data/member/history/audit"))
	require.Regexp(t, inherits+`.*168h.*2147483648`, log)
	require.Regexp(t, `using the data directory's prefix.*/own`, log)

	require.Regexp(t, inherits+`.*24h.*2147483648`, logOf("--history-retention=24h"))
	require.NotContains(t, logOf("--history-max-bytes=1Gi"), inherits)
}
