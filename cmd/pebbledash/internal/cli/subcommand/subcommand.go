package subcommand

import (
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/app/options"
)

// New returns a subcommand whose help lists its own flags instead of the server's.
func New(use, short string) *cobra.Command {
	cmd := &cobra.Command{Use: use, Short: short, SilenceErrors: true, SilenceUsage: true}
	plain := &cobra.Command{}
	cmd.SetHelpFunc(plain.HelpFunc())
	cmd.SetUsageFunc(plain.UsageFunc())
	return cmd
}

// RefuseUnknownSubcommands makes cmd fail if it is given an unknown subcommand.
func RefuseUnknownSubcommands(cmd *cobra.Command, hint string) {
	cmd.DisableFlagsInUseLine = true
	cmd.SetFlagErrorFunc(func(failedCmd *cobra.Command, err error) error {
		err = options.Explain(failedCmd.Flags(), err)
		// Add the hint only for cmd itself. Its subcommands inherit this error handler, but the hint does not apply to
		// them.
		if failedCmd == cmd {
			err = fmt.Errorf("%w; %s", err, hint)
		}
		return UsageError{Err: err}
	})
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if len(args) == 0 || args[0] == "help" {
			return cmd.Help()
		}
		// Fail on an unknown subcommand, such as "snapshot save". By default cobra exits with 0, which a script would
		// take for success.
		return UsageError{Err: fmt.Errorf("%s has no command %q; %s", cmd.CommandPath(), args[0], hint)}
	}
}

// OneFile requires exactly one argument, a file name.
func OneFile(_ *cobra.Command, args []string) error {
	if len(args) != 1 {
		return UsageError{Err: fmt.Errorf("expected one file name, but got %d", len(args))}
	}
	return nil
}

// NoArguments refuses all arguments.
func NoArguments(cmd *cobra.Command, args []string) error {
	if len(args) > 0 {
		return UsageError{Err: fmt.Errorf("%s takes no arguments, but got %q", cmd.CommandPath(), args[0])}
	}
	return nil
}

// The values of --write-out.
const (
	FormatSimple = "simple"
	FormatJSON   = "json"
	FormatTable  = "table"
	FormatYAML   = "yaml"
)

// AddWriteOutFlag adds the --write-out flag to cmd, with formats[0] as the default. It also installs the given function
// as the command's action. That function receives the chosen format.
func AddWriteOutFlag(cmd *cobra.Command, formats []string, run func(cmd *cobra.Command, args []string, format string) error) {
	format := cmd.Flags().StringP("write-out", "w", formats[0], "Format of the output: "+strings.Join(formats, ", ")+".")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if !slices.Contains(formats, *format) {
			return UsageError{Err: fmt.Errorf("--write-out: format %q is not supported by %s; use one of %s", *format, cmd.Name(), strings.Join(formats, ", "))}
		}
		return run(cmd, args, *format)
	}
}

// FirstSet returns the first of the named flags that the user has set, or "". A switch that is off does not count.
func FirstSet(flags *pflag.FlagSet, names string) string {
	for name := range strings.FieldsSeq(names) {
		if f := flags.Lookup(name); f != nil && f.Changed && (f.Value.Type() != "bool" || f.Value.String() == "true") {
			return name
		}
	}
	return ""
}

// LookupEnv is like os.LookupEnv, but reads environ.
func LookupEnv(environ []string, name string) (string, bool) {
	for _, e := range slices.Backward(environ) {
		if value, ok := strings.CutPrefix(e, name+"="); ok {
			return value, true
		}
	}
	return "", false
}
