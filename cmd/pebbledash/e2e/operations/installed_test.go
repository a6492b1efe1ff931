package operations

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

// installPackage adds the files of the package that production.md uses, and fakes the commands that copy them.
func (m *machines) installPackage(t *testing.T) {
	t.Helper()
	const samples = "usr/share/pebbledash"
	require.NoError(t, os.MkdirAll(filepath.Join(m.root, samples), 0o700))
	for _, file := range []string{"m1.env", "m2.env", "m3.env", "../backup/backup.env", "../monitoring/rules.yaml", "../monitoring/dashboard.json"} {
		m.install(t, filepath.Join(systemd, file), filepath.Join(samples, filepath.Base(file)))
	}
	m.install(t, filepath.Join(followerFiles, followerUnit+".service"), "etc/systemd/system/"+followerUnit+".service")
	// All machines share their files, so scp drops the name of the host.
	m.command(t, "scp", `exec cp "${@#*:}"`)
	// The test runs as one user, and has no group pebbledash.
	m.command(t, "chgrp", `[[ $1 == pebbledash ]] && exec ls "${@:2}" >/dev/null`)
}
