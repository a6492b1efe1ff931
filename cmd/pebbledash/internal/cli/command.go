package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	utilerrors "k8s.io/apimachinery/pkg/util/errors"
	utilnet "k8s.io/apimachinery/pkg/util/net"
	cliflag "k8s.io/component-base/cli/flag"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/app/options"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/backupcmd"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/connect"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/display"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/historycmd"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/inspectcmd"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/statuscmd"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/subcommand"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/flagforms"
	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/terminal"
	"github.com/pebbledash/pebbledash/storage/member"
)

// Exit codes.
const (
	exitFailed = 1
	// exitUsage (EX_USAGE) tells a service manager that the command line or configuration is invalid, so a restart
	// would fail too. The usual code 2 would look like a Go panic.
	exitUsage = 64
	// ExitRestart (EX_TEMPFAIL) stands for ErrRestart.
	ExitRestart = 75
)

// ErrRestart asks for a new process, because a failed database cannot be closed.
var ErrRestart = member.ErrRestart

// daemonError is an error from a long-running command: the server, a mirror or "backup follow".
type daemonError struct{ error }

// Unwrap returns the underlying error.
func (e daemonError) Unwrap() error { return e.error }

// StopTimeout is how long the command may take to stop. The timeout is shorter than the 30 seconds that Kubernetes
// waits before it kills a pod. The command reaches the timeout only if the disk stalls.
const StopTimeout = 25 * time.Second

// printTimeout is how long a stopping process waits for stderr to accept its error message.
const printTimeout = 2 * time.Second

// Main runs the command and returns the process's exit code. Once ctx is done, Main returns within StopTimeout
// plus printTimeout.
func Main(ctx context.Context, run runFunc, args, environ []string, stdout, stderr io.Writer) int {
	// Escape all output for the terminal, because even an error message may quote stored text.
	stdout = &terminal.Writer{To: stdout}
	stderr = &terminal.Writer{To: stderr}
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	err := WithStopTimeout(ctx, clock.Real{}, StopTimeout, func() error { return Execute(ctx, run, args, environ, stdout, stderr) })
	if err == nil {
		return 0
	}
	if errors.Is(err, ErrRestart) {
		if ctx.Err() != nil {
			return 0
		}
		return ExitRestart
	}
	if errors.As(err, &daemonError{}) {
		// A daemon must exit even if stderr is blocked. Cancel ctx to start the printTimeout below.
		stop()
	}
	_ = WithStopTimeout(ctx, clock.Real{}, printTimeout, func() error {
		printError(stderr, err)
		return nil
	})
	if errors.As(err, &subcommand.UsageError{}) || errors.As(err, &subcommand.ConfigError{}) {
		return exitUsage
	}
	return exitFailed
}

func printError(stderr io.Writer, err error) {
	if aggregate, ok := errors.AsType[utilerrors.Aggregate](err); ok {
		for _, e := range aggregate.Errors() {
			fmt.Fprintf(stderr, "error: %s\n", e)
		}
	} else {
		fmt.Fprintf(stderr, "error: %s\n", err)
	}
	if errors.As(err, &subcommand.UsageError{}) {
		fmt.Fprintln(stderr, "see pebbledash --help")
	}
}

// WithStopTimeout runs fn and returns its result. Once ctx is done, it gives up on fn after the timeout.
func WithStopTimeout(ctx context.Context, c clock.Clock, timeout time.Duration, fn func() error) error {
	done := make(chan error, 1)
	go func() { done <- fn() }()
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
	}
	timer := c.NewTimer(timeout)
	defer timer.Stop()
	select {
	case err := <-done:
		return err
	case <-timer.C():
		return fmt.Errorf("gave up after waiting %v for the process to stop; the disk may be stalled", timeout)
	}
}

// Execute is like Main, but returns the error instead of printing it, and has no timeout.
func Execute(ctx context.Context, run runFunc, args, environ []string, stdout, stderr io.Writer) error {
	// Do not parse the flags of a command that does not exist. Their errors would hide the cause.
	if i := slices.Index(args, "undo"); i == 0 || (i == 1 && (args[0] == "help" || args[0] == "history")) {
		return subcommand.UsageError{Err: errors.New(`the command that undoes changes is "history apply", as in: ` +
			`pebbledash history apply -n shop --at="10 minutes ago"`)}
	}
	cmd := NewCommand(run, environ)
	cmd.SetOut(stdout)
	cmd.SetErr(stderr)
	cmd.SetArgs(options.DoubleDash(cmd.Flags(), args))
	executed, err := cmd.ExecuteContextC(ctx)
	if err != nil && (executed == cmd || pathOf(executed) == "backup follow" || pathOf(executed) == "mirror") {
		return daemonError{err}
	}
	return err
}

// etcdctlCommands are the commands of etcdctl that this program does not have.
const etcdctlCommands = `
alarm auth compaction defrag del elect endpoint get lease lock make-mirror member move-leader put role txn user watch
`

// runFunc runs the server until ctx is done.
type runFunc = func(context.Context, *options.CompletedConfig) error

// NewCommand returns the root "pebbledash" command. The command builds a configuration from flags and environment
// variables, and passes it to the given function.
func NewCommand(run runFunc, environ []string) *cobra.Command {
	o := options.New()
	var sections cliflag.NamedFlagSets
	cmd := &cobra.Command{
		Use: "pebbledash",
		Long: `Pebbledash is a database that replaces etcd. Point kube-apiserver's
--etcd-servers at it. This starts a member on http://localhost:2379:

  pebbledash --data-dir=data

It takes etcd's flags. Each flag can also be set as an environment variable,
such as ETCD_DATA_DIR for --data-dir. A flag overrides its variable.`,
		PersistentPreRunE: func(cmd *cobra.Command, _ []string) error {
			if cmd.HasParent() && pathOf(cmd) != "mirror" {
				SetPrivateUmask()
			}
			cmd.SetContext(connect.WithParser(cmd.Context(), parseLocal))
			return checkMode(cmd)
		},
		SilenceErrors: true,
		SilenceUsage:  true,
		Args: func(_ *cobra.Command, args []string) error {
			if len(args) > 0 && slices.Contains(strings.Fields(etcdctlCommands), args[0]) {
				return subcommand.UsageError{Err: fmt.Errorf("%q is an etcdctl command: run etcdctl %s", args[0], args[0])}
			}
			if len(args) > 0 {
				return subcommand.UsageError{Err: fmt.Errorf("%q is not a known command or flag", args[0])}
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, _ []string) error {
			if o.Global.Version {
				return printVersion(cmd.OutOrStdout())
			}
			flags := cmd.Flags()
			warnings, err := options.ApplyEnv(flags, environ)
			if err != nil {
				return subcommand.ConfigError{Err: err}
			}
			if path := o.Global.ConfigFile; path != "" {
				o = options.New()
				flags = pflag.NewFlagSet("", pflag.ContinueOnError)
				sections = addSections(flags, o)
				if warnings, err = readConfig(o, flags, path); err != nil {
					return err
				}
			}
			cfg, err := completeConfig(o, flags, sections, warnings)
			if err != nil {
				return err
			}
			return run(cmd.Context(), cfg)
		},
	}
	cmd.SetFlagErrorFunc(func(cmd *cobra.Command, err error) error {
		return subcommand.UsageError{Err: options.Explain(cmd.Flags(), err)}
	})
	sections = addSections(cmd.Flags(), o)
	cliflag.SetUsageAndHelpFunc(cmd, sections, display.ColumnsOf(os.Stdout)) // A width of 0 disables wrapping.
	cmd.CompletionOptions.DisableDefaultCmd = true
	ver, _ := Version()
	cmd.AddCommand(backupcmd.NewSnapshot(ver), backupcmd.NewBackup(environ, ver), newMigrateCommand(environ), newMembersCommand(environ), newQuotaCommand(environ))
	for _, parent := range []string{"snapshot", "backup"} {
		restore, _, _ := cmd.Find([]string{parent, "restore"})
		backupcmd.AddSkipExisting(restore)
	}
	cmd.AddCommand(inspectcmd.NewVerify(), inspectcmd.NewSalvage(ver), newCheck(environ), newRevert(), inspectcmd.NewDump(), historycmd.NewHistory(environ), inspectcmd.NewGroups(), historycmd.NewFind(environ), newConsole(environ))
	cmd.AddCommand(newMirrorCommand(run, environ), statuscmd.New(environ))
	cmd.AddCommand(newProxyStubCommands()...)
	cmd.AddCommand(newRestore(environ, ver))
	cmd.AddCommand(newCompletionCommand(), newManualCommand(sections), newVersionCommand())
	acceptTypedForms(cmd.Commands())
	cmd.Long += commandList(cmd)
	return cmd
}

// completeConfig checks the parsed flags of a member, and returns its configuration.
func completeConfig(o *options.Options, flags *pflag.FlagSet, sections cliflag.NamedFlagSets, warnings []string) (*options.CompletedConfig, error) {
	o.HostAddress = hostAddress
	o.HoldsMember = func(dir string) bool {
		old, err := member.HoldsMember(dir)
		return old && err == nil // Any error is reported later, when the member starts.
	}
	completed := o.Complete(flags.Changed)
	if errs := completed.Validate(); len(errs) > 0 {
		return nil, subcommand.ConfigError{Err: utilerrors.NewAggregate(errs)}
	}
	cfg := completed.Config()
	cfg.Warnings = append(warnings, cfg.Warnings...)
	cfg.Flags = sections
	return cfg, nil
}

// acceptTypedForms makes the flags of the commands take the same forms as the server's.
func acceptTypedForms(commands []*cobra.Command) {
	for _, c := range commands {
		c.LocalFlags().VisitAll(flagforms.Accept)
		acceptTypedForms(c.Commands())
	}
}

// commandsTitle is the heading above the list of commands in the help text.
const commandsTitle = "\n\nOther commands, each with its own --help:"

// commandList returns the visible commands of root, grouped by task.
func commandList(root *cobra.Command) string {
	list := commandsTitle
	for _, group := range []struct{ title, names string }{
		{"Run beside etcd", "mirror"},
		{"Move from etcd, and back", "check migrate revert"},
		{"Run a cluster", "backup members quota restore snapshot status"},
		{"Look at objects, and undo changes", "console find history"},
		{"Read a stopped member", "dump groups salvage verify"},
		{"About this program", "completion man version"},
	} {
		list += "\n\n" + group.title + ":"
		for _, c := range root.Commands() {
			if slices.Contains(strings.Fields(group.names), c.Name()) {
				list += fmt.Sprintf("\n  %-*s  %s", c.NamePadding(), c.Name(), c.Short)
			}
		}
	}
	return list
}

// addSections adds o's flags to the given flag set. It also returns them, grouped by their section in --help.
func addSections(flags *pflag.FlagSet, o *options.Options) cliflag.NamedFlagSets {
	sections := o.Flags()
	for _, name := range sections.Order {
		flags.AddFlagSet(sections.FlagSets[name])
	}
	o.Obsolete.AddFlags(flags)
	return sections
}

// readConfig sets the flags of o from the configuration file at path.
// REQUIRES: the flag set contains all flags of o.
func readConfig(o *options.Options, flags *pflag.FlagSet, path string) (warnings []string, err error) {
	data, err := os.ReadFile(path)
	if err != nil {
		return nil, fmt.Errorf("--%s: %w", options.ConfigFileFlag, err)
	}
	if warnings, err = o.ApplyFile(flags, data); err != nil {
		return nil, subcommand.ConfigError{Err: err}
	}
	return append([]string{"using the configuration file " + path + ": other flags and the environment are ignored"}, warnings...), nil
}

// hostAddress returns the address of the default route's interface, or "".
func hostAddress() string {
	ip, err := utilnet.ChooseHostInterface()
	if err != nil {
		return ""
	}
	return ip.String()
}
