package cli

import (
	"io"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"github.com/stretchr/testify/require"
)

// TestEveryFlagIsUsedOrRefused walks the tree of commands. A new command counts as one that writes until it is listed here.
func TestEveryFlagIsUsedOrRefused(t *testing.T) {
	readOnly := []string{
		"backup", "backup list", "check", "completion", "console", "dump", "find", "gateway", "groups", "grpc-proxy", "history",
		"history changes", "history diff", "history manifests", "history versions", "man", "members", "members wait",
		"migrate status", "mirror compare", "mirror status", "quota", "quota list", "snapshot", "snapshot status", "status", "verify", "version",
	}
	unvisited := commandModes()
	for queue := slices.Clone(NewCommand(nil, nil).Commands()); len(queue) > 0; queue = append(queue[1:], queue[0].Commands()...) {
		cmd := queue[0]
		path := pathOf(queue[0])
		// A mirror is a member, and checks its flags as one.
		if slices.Contains(readOnly, path) || path == "mirror" {
			continue
		}
		modes := unvisited[path]
		delete(unvisited, path)
		require.NotEmpty(t, modes, "add %q to commandModes", path)
		require.Empty(t, modes[len(modes)-1].when, path)
		var names []string
		cmd.Flags().VisitAll(func(f *pflag.Flag) { names = append(names, f.Name) })
		for _, m := range modes {
			require.ElementsMatch(t, names, strings.Fields(m.uses+" "+m.refuses), "commandModes: %q in the mode %q", path, m.when)
			for _, name := range names {
				selectsMode := slices.ContainsFunc(modes, func(m mode) bool { return slices.Contains(strings.Fields(m.when), name) })
				if selectsMode && m.when == "" {
					continue
				}
				when := strings.Fields(m.when)
				ran, err := runWithFlags(t, path, append(when[:min(len(when), 1)], name))
				require.Equal(t, slices.Contains(strings.Fields(m.uses), name), ran, "%s --%s in the mode %q: %v", path, name, m.when, err)
				if !ran {
					require.ErrorContains(t, err, "--"+name)
				}
			}
		}
	}
	require.Empty(t, unvisited)
}

// runWithFlags reports whether a command would begin its work with the named flags set.
func runWithFlags(t *testing.T, path string, names []string) (ran bool, err error) {
	t.Helper()
	root := NewCommand(nil, nil)
	args := strings.Fields(path)
	cmd, _, err := root.Find(args)
	require.NoError(t, err)
	cmd.Args = cobra.ArbitraryArgs
	cmd.RunE = nil
	cmd.Run = func(*cobra.Command, []string) { ran = true }
	for _, name := range names {
		args = append(args, "--"+name+"=1")
		if cmd.Flag(name).Value.Type() == "duration" {
			args[len(args)-1] += "s"
		}
	}
	root.SetArgs(args)
	err = root.ExecuteContext(t.Context())
	return ran, err
}

func TestFlagsOfUnusedConnectionsAreRefused(t *testing.T) {
	for line, want := range map[string]string{
		"history purge secrets -A --s3-region=x":            "--s3-region needs --repository",
		"history purge secrets -A --password=x":             "--password needs --user",
		"history changes -A --kubeconfig=x --user=u":        "--user needs --endpoints",
		"history changes -A --kubeconfig=x --consistency=s": "--consistency=s needs --endpoints",
	} {
		require.ErrorContains(t, Execute(t.Context(), nil, words(line), nil, io.Discard, io.Discard), want)
	}
}
