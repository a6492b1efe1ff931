package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestOnlyATaggedCommitIsARelease(t *testing.T) {
	script, err := filepath.Abs("version.sh")
	require.NoError(t, err)
	dir := t.TempDir()
	for _, step := range []struct{ commands, want string }{
		{"mkdir -p cmd/pebbledash/internal/cli; name v1.2.9", `^v1\.2\.10-dev$`},
		{"git init -q; commit", `^v1\.2\.10-dev\.20270102030405\.g[0-9a-f]{8}$`},
		{"git tag v1.2.8", `-dev\.`},
		{"git tag v1.2.9", `^v1\.2\.9$`},
		{"touch new.go", `^v1\.2\.10-dev\..*\.dirty$`},
		{"commit", `^v1\.2\.10-dev\.\d+\.g\w+$`},
		{"name v1.3.0-rc.1; commit", `^v1\.3\.0-rc\.1\.dev\.\d+\.g\w+$`},
		{"git tag -a -m text v1.3.0-rc.1", `^v1\.3\.0-rc\.1$`},
	} {
		cmd := exec.CommandContext(t.Context(), "bash", "-ec", `
			name() { echo "const release = \"$1\"" >cmd/pebbledash/internal/cli/version.go; }
			commit() { git add .; git commit -q -m text; }
			`+step.commands+`; "$0"`, script)
		cmd.Dir = dir
		cmd.Env = []string{
			"PATH=" + os.Getenv("PATH"), "GIT_AUTHOR_NAME=a", "GIT_COMMITTER_NAME=a", "EMAIL=a@localhost",
			"GIT_COMMITTER_DATE=2027-01-02T04:04:05+01:00",
		}
		out, err := cmd.CombinedOutput()
		require.NoError(t, err, "%s", out)
		version := strings.TrimSpace(string(out))
		require.Regexp(t, step.want, version, step.commands)
		require.Regexp(t, versionPattern, version)
	}
}
