package cli

import (
	"errors"

	"github.com/spf13/cobra"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/subcommand"
)

// newProxyStubCommands returns stubs for the "gateway" and "grpc-proxy" commands. The stubs tell the user to run etcd's
// proxies in front of Pebbledash.
func newProxyStubCommands() []*cobra.Command {
	var cmds []*cobra.Command
	for _, c := range []struct{ use, instead string }{
		{"gateway", "etcd gateway start --endpoints=HOST:2379,... --listen-addr=127.0.0.1:23790"},
		{"grpc-proxy", "etcd grpc-proxy start --endpoints=http://HOST:2379,... --listen-addr=127.0.0.1:23790"},
	} {
		cmd := subcommand.New(c.use, "Use etcd's command instead: "+c.instead)
		cmd.Hidden = true
		cmd.DisableFlagParsing = true
		cmd.RunE = func(*cobra.Command, []string) error {
			return subcommand.ConfigError{Err: errors.New("pebbledash has no " + c.use + " command; run etcd's proxy " +
				"in front of Pebbledash: " + c.instead)}
		}
		cmds = append(cmds, cmd)
	}
	return cmds
}
