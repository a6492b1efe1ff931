package languages

import (
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

func TestClients(t *testing.T) {
	binary := server.Program(t)
	for name, c := range map[string]struct {
		// checkInstalled is a command that succeeds if the client library is installed.
		checkInstalled, run []string
	}{
		"javascript": {[]string{"node", "--input-type=module", "-e", "import 'etcd3'"}, []string{"node", "client.js"}},
		"python":     {[]string{"/usr/bin/python3", "-c", "import etcd3"}, []string{"/usr/bin/python3", "client.py"}},
	} {
		t.Run(name, func(t *testing.T) {
			if out, err := exec.CommandContext(t.Context(), c.checkInstalled[0], c.checkInstalled[1:]...).CombinedOutput(); err != nil {
				t.Skipf("%v: %s", err, out)
			}
			for _, transport := range []string{"pebbledash", "grpc-go"} {
				s, err := server.Start(t.Context(), server.Config{
					Binary: binary.Path, DataDir: filepath.Join(t.TempDir(), "data"),
					Env: []string{"ETCD_GRPC_TRANSPORT=" + transport}, // etcd ignores this variable
				})
				require.NoError(t, err)
				out, err := exec.CommandContext(t.Context(), c.run[0], append(c.run[1:], s.Endpoint())...).CombinedOutput()
				if err != nil {
					t.Errorf("%s: %v: %s", transport, err, out)
				}
				_, err = s.Stop()
				require.NoError(t, err)
			}
		})
	}
}
