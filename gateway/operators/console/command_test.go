package console

import (
	"os/exec"
	"testing"

	"github.com/stretchr/testify/require"
)

// The console shows commands for users to paste into a shell. Keys in these commands must be quoted so that they reach
// the program unchanged.
func TestCommand(t *testing.T) {
	c := &console{prefix: "/k8s"}
	require.Equal(t, "pebbledash history apply /k8s/pods/a/b --at=7 --etcd-prefix=/k8s", c.commandFor("/k8s/pods/a/b", "apply", atFlag(7)))
	c.prefix = "/registry"
	require.Equal(t, "pebbledash history apply /registry/pods/a/b --at=7", c.commandFor("/registry/pods/a/b", "apply", atFlag(7)))
	for _, key := range []string{"--endpoints=http://example.com", "", "/registry/pods/", "/a\x00", "/a\n"} {
		require.Empty(t, c.commandFor(key, "apply", atFlag(7)), key)
	}
	for _, key := range []string{"/a b", "/$(exit 1)", "/`exit 1`", "/it's", "/a;exit 1", "/a\nexit 1", `/a\'b"`, "/*", "/~ä", "/\x03%s'\r", "/\x1b[201~1", "/\xff\u202e"} {
		require.NotRegexp(t, `[\p{Cc}\p{Cf}]`, c.commandFor(key, "apply", atFlag(7)))
		out, err := exec.CommandContext(t.Context(), "sh", "-c", `pebbledash() { printf '%s|' "$@"; }; `+c.commandFor(key, "apply", atFlag(7))).Output()
		require.NoError(t, err, key)
		require.Equal(t, "history|apply|"+key+"|--at=7|", string(out))
	}
}

func TestCommandOmitsPrefixOfOtherKeys(t *testing.T) {
	c := &console{prefix: "/a"}
	require.Equal(t, "pebbledash history versions /a/k --etcd-prefix=/a", c.commandFor("/a/k", "versions"))
	require.Equal(t, "pebbledash history versions /b/k", c.commandFor("/b/k", "versions"))
}
