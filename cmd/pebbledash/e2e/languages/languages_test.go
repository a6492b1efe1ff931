package languages

import (
	"os/exec"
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
			s := server.Run(t, server.Config{Binary: binary.Path})
			out, err := exec.CommandContext(t.Context(), c.run[0], append(c.run[1:], s.Endpoint())...).CombinedOutput()
			require.NoError(t, err, "%s", out)
		})
	}
}
