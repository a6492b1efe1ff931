package cluster

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/certs"
)

// authority is a test CA. It issues a single certificate, which all members share.
type authority struct{ *certs.Authority }

// newAuthority creates ca.crt, member.crt and member.key in a new subfolder of the given folder.
func newAuthority(t *testing.T, within string) *authority {
	t.Helper()
	folder, err := os.MkdirTemp(within, "certs-") //nolint:usetesting // below within, which several share
	require.NoError(t, err)
	ca, err := certs.New(folder, "CA of "+filepath.Base(folder))
	require.NoError(t, err)
	require.NoError(t, ca.Issue("member", "member", "127.0.0.1"))
	return &authority{ca}
}

// flags returns the flags that make a member use this CA and its certificate for peer connections.
func (a *authority) flags() []string {
	return []string{
		"--peer-client-cert-auth",
		"--peer-cert-file=" + a.Path("member.crt"),
		"--peer-key-file=" + a.Path("member.key"),
		"--peer-trusted-ca-file=" + a.Path("ca.crt"),
	}
}
