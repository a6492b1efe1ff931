package operations

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/e2e/backups"
)

const (
	followerUnit  = "pebbledash-backup"
	followerFiles = "../../../../manifests/backup"
	exampleBucket = "https://s3.example.com"
)

// addBucket starts an S3 server, and installs the files of "backup follow" where backup.md expects them.
func (m *machines) addBucket(t *testing.T) {
	t.Helper()
	m.bucket = backups.RunBucket(t)
	for _, name := range []string{"backup.env", followerUnit + ".service"} {
		m.install(t, filepath.Join(followerFiles, name), filepath.Join("var/backups", name))
	}
}

// followerCommand expands the unit's ExecStart as systemd does.
func (m *machines) followerCommand(line string, env []string) []string {
	words := strings.Fields(os.Expand(line, func(name string) (value string) {
		for _, e := range env {
			if rest, ok := strings.CutPrefix(e, name+"="); ok {
				value = rest
			}
		}
		return value
	}))
	words[0] = filepath.Join(m.root, "usr/local/bin", words[0])
	return words
}
