package cli

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	cliflag "k8s.io/component-base/cli/flag"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/subcommand"
)

// newCompletionCommand returns the command "completion".
func newCompletionCommand() *cobra.Command {
	shells := map[string]func(*cobra.Command, io.Writer) error{
		"bash": func(root *cobra.Command, w io.Writer) error { return root.GenBashCompletionV2(w, true) },
		"fish": func(root *cobra.Command, w io.Writer) error { return root.GenFishCompletion(w, true) },
		"zsh":  (*cobra.Command).GenZshCompletion,
	}
	cmd := subcommand.New("completion bash|fish|zsh", "Print a script that lets a shell complete commands and flags")
	cmd.Long = cmd.Short + `:

    source <(pebbledash completion bash)`
	cmd.ValidArgs = []string{"bash", "fish", "zsh"}
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if len(args) != 1 || shells[args[0]] == nil {
			return subcommand.UsageError{Err: fmt.Errorf("%s requires one argument: bash, fish or zsh", cmd.CommandPath())}
		}
		return shells[args[0]](cmd.Root(), cmd.OutOrStdout())
	}
	return cmd
}

// newManualCommand returns the "man" command. The manual page lists the server's flags, which are given in flagSets.
func newManualCommand(flagSets cliflag.NamedFlagSets) *cobra.Command {
	cmd := subcommand.New("man", "Print the manual page: pebbledash man | man -l -")
	cmd.Args = subcommand.NoArguments
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		var m manual
		m.write(cmd.Root(), flagSets)
		_, err := io.WriteString(cmd.OutOrStdout(), m.String())
		return err
	}
	return cmd
}

// manual builds a manual page in man(7) format.
type manual struct{ strings.Builder }

// text writes s as paragraphs. An empty line starts a new paragraph. An indented line is not joined to the previous
// line.
func (m *manual) text(s string) {
	for line := range strings.SplitSeq(strings.TrimSpace(s), "\n") {
		if line == "" {
			m.macro("PP")
			continue
		}
		m.WriteString(quoteTroff(line) + "\n")
	}
}

// macro writes a troff control line, such as .SH "NAME".
func (m *manual) macro(name string, args ...string) {
	m.WriteString("." + name)
	for _, arg := range args {
		m.WriteString(` "` + strings.ReplaceAll(quoteTroff(arg), `"`, `""`) + `"`)
	}
	m.WriteString("\n")
}

// quoteTroff escapes the characters that troff interprets.
func quoteTroff(s string) string {
	s = strings.NewReplacer(`\`, `\e`, "-", `\-`).Replace(s)
	if strings.HasPrefix(s, ".") || strings.HasPrefix(s, "'") {
		return `\&` + s
	}
	return s
}

func (m *manual) write(root *cobra.Command, sections cliflag.NamedFlagSets) {
	ver, _ := Version()
	m.macro("TH", "PEBBLEDASH", "1", "", "Pebbledash "+ver)
	m.macro("SH", "NAME")
	m.text("pebbledash - database that replaces etcd")
	m.macro("SH", "SYNOPSIS")
	m.macro("B", root.UseLine())
	m.macro("SH", "DESCRIPTION")
	description, _, _ := strings.Cut(root.Long, commandsTitle)
	m.text(description)
	for _, name := range sections.Order {
		m.macro("SH", strings.ToUpper(name)+" FLAGS")
		m.flags(sections.FlagSets[name])
	}
	m.macro("SH", "COMMANDS")
	m.commands(root)
	m.macro("SH", "EXIT STATUS")
	m.text(fmt.Sprintf("The status is 0 after SIGTERM, or if the member was removed from its cluster. It is %d if "+
		"flags or environment variables are invalid, in which case a restart would fail too. It is %d after any "+
		"other failure.", exitUsage, exitFailed))
	m.macro("SH", "SEE ALSO")
	m.text("etcdctl(1), https://github.com/pebbledash/pebbledash")
}

// commands writes the subcommands of parent.
func (m *manual) commands(parent *cobra.Command) {
	for _, cmd := range parent.Commands() {
		if cmd.Hidden {
			continue
		}
		if cmd.Runnable() {
			m.macro("SS", cmd.UseLine())
			m.text(cmp.Or(cmd.Long, cmd.Short+"."))
			m.flags(cmd.LocalFlags())
		}
		m.commands(cmd)
	}
}

func (m *manual) flags(fs *pflag.FlagSet) {
	fs.VisitAll(func(f *pflag.Flag) {
		if f.Hidden || f.Name == "help" {
			return
		}
		kind, usage := pflag.UnquoteUsage(f)
		name := "--" + f.Name
		if f.Shorthand != "" {
			name = "-" + f.Shorthand + ", " + name
		}
		if kind != "" {
			name += "=" + strings.ToUpper(kind)
		}
		if !slices.Contains([]string{"", "0", "0s", "false", "[]"}, f.DefValue) {
			usage += " The default is " + f.DefValue + "."
		}
		m.macro("TP")
		m.macro("B", name)
		m.text(usage)
	})
}
