package console

import (
	"slices"
	"strconv"
	"strings"

	"github.com/pebbledash/pebbledash/gateway/objects"
	"github.com/pebbledash/pebbledash/pkg/terminal"
	"github.com/pebbledash/pebbledash/storage/route"
)

func atFlag(revision int64) string { return "--at=" + strconv.FormatInt(revision, 10) }

// command returns a "pebbledash history" command line, quoted for a shell.
func (c *console) command(name string, args ...string) string {
	// The command refuses a key outside of its --etcd-prefix.
	if !slices.ContainsFunc(args, func(arg string) bool { return strings.HasPrefix(arg, "/") && !strings.HasPrefix(arg, c.prefix.Root()) }) {
		args = c.withPrefix(args...)
	}
	if name == "apply" && c.Kubeconfig != "" {
		args = append(slices.Clip(args), "--kubeconfig="+c.Kubeconfig)
	}
	return terminal.ShellCommand("pebbledash history "+name, c.withClientFlags(args...)...)
}

// withClientFlags adds Config.ClientFlags to a command's arguments, and then the user, for whose password the command asks.
func (c *console) withClientFlags(args ...string) []string {
	args = slices.Concat(args, c.ClientFlags)
	if len(c.ClientFlags) > 0 && c.login != "" {
		args = append(args, "--user="+c.login)
	}
	return args
}

// withPrefix adds --etcd-prefix to a command's arguments, unless the prefix is the default.
func (c *console) withPrefix(args ...string) []string {
	if c.prefix == route.DefaultEtcdPrefix {
		return args
	}
	return append(slices.Clip(args), "--etcd-prefix="+string(c.prefix))
}

// restoreCommand returns the command that restores a key to its version at the given revision. If that version is a
// namespace that is being deleted, the command also restores the objects in it.
func (c *console) restoreCommand(key string, revision int64, value []byte) string {
	if name, ok := strings.CutPrefix(key, c.prefix.Root()+"namespaces/"); ok {
		if obj, err := objects.DecodeLimited(value); err == nil && obj.GetDeletionTimestamp() != nil {
			return c.command("apply", "-n", name, atFlag(revision)) // The command finds the start of the deletion.
		}
	}
	return c.commandFor(key, "apply", atFlag(revision))
}

// commandFor returns a command line that runs the named subcommand on one key. It returns "" if the subcommand could
// misread the key, for example "-a" as a flag, or "/a/" as a prefix.
func (c *console) commandFor(key, name string, args ...string) string {
	if !strings.HasPrefix(key, "/") || strings.HasSuffix(key, "/") {
		return ""
	}
	return c.command(name, append([]string{key}, args...)...)
}
