package app

import (
	"context"
	"io"
	"os"

	"github.com/spf13/cobra"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/app/options"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/historycmd"
)

const (
	// ExitRestart is returned by [Main] if the member must start again to go on with a repair or a conversion. See
	// [Restart].
	ExitRestart = cli.ExitRestart
	// PluginEnv in the environment of [Main] makes the commands behave as a plugin of kubectl.
	PluginEnv = historycmd.PluginEnv
)

// Main runs the server or a subcommand, and returns the process's exit code. Once ctx is done, it returns within 30
// seconds.
func Main(ctx context.Context, args, environ []string, stdout, stderr io.Writer) int {
	return cli.Main(ctx, Run, args, environ, stdout, stderr)
}

// runFunc runs the server until the context is done.
type runFunc func(context.Context, *options.CompletedConfig) error

// NewCommand returns the root command. Without a subcommand, it calls run with the server's configuration.
func NewCommand(run runFunc, environ []string) *cobra.Command { return cli.NewCommand(run, environ) }

// StopOn returns a context that the first of the signals cancels. A later signal ends the process.
func StopOn(ctx context.Context, signals ...os.Signal) context.Context {
	return cli.StopOn(ctx, signals...)
}

// Version returns Pebbledash's version and Git commit.
func Version() (ver, commit string) { return cli.Version() }
