package etcdctl

import (
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// TestFlagsOfEtcd compares our list of etcd's flags with etcd's own help.
func TestFlagsOfEtcd(t *testing.T) {
	if testing.Short() {
		t.Skip("builds etcd where it is not cached")
	}
	etcd := server.Peer(t, "etcd")
	help, err := exec.CommandContext(t.Context(), etcd.Path, "--help").CombinedOutput()
	require.NoError(t, err)
	var flags []string
	for _, m := range regexp.MustCompile(`(?m)^  --([a-z0-9-]+)(?: '?([^'\n]*)'?)?`).FindAllStringSubmatch(string(help), -1) {
		flags = append(flags, strings.TrimSpace(m[1]+" "+m[2]))
	}
	slices.Sort(flags)
	have, err := os.ReadFile("../../app/options/etcdfiles/flags.txt")
	require.NoError(t, err)
	want := strings.Split(strings.TrimSpace(string(have)), "\n")
	slices.Sort(want)
	require.Equal(t, want, flags)
}
