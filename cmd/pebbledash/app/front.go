package app

import (
	"errors"

	"github.com/spf13/cobra"
)

// newFrontCommands returns stubs for etcd's proxy commands. The stubs refer the user to etcd's proxies, which work
// in front of Pebbledash.
func newFrontCommands() []*cobra.Command {
	var cmds []*cobra.Command
	for _, c := range []struct{ use, instead string }{
		{"gateway", "etcd gateway start --endpoints=HOST:2379,... --listen-addr=127.0.0.1:23790"},
		{"grpc-proxy", "etcd grpc-proxy start --endpoints=http://HOST:2379,... --listen-addr=127.0.0.1:23790"},
	} {
		cmd := newOffline(c.use, "Use etcd's command instead: "+c.instead)
		cmd.Hidden = true
		cmd.DisableFlagParsing = true
		cmd.RunE = func(*cobra.Command, []string) error {
			return configError{errors.New("pebbledash has no " + c.use + " of its own; etcd's works in front of it: run " + c.instead)}
		}
		cmds = append(cmds, cmd)
	}
	return cmds
}
