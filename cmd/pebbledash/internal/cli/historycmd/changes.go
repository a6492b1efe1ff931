package historycmd

import (
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/display"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/subcommand"
	"github.com/pebbledash/pebbledash/gateway/historyclient"
	"github.com/pebbledash/pebbledash/gateway/historypb"
	"github.com/pebbledash/pebbledash/pkg/terminal"
)

// formatSummary returns the summary of r, escaped for a terminal. Put the summary in a table's last column, because
// colour codes break the alignment.
func formatSummary(r *historyclient.Record, coloured bool) string {
	text := terminal.EscapeLine(r.Summary())
	if !coloured {
		return text
	}
	return display.Colour(text, map[string]string{historyclient.Created: display.Green, historyclient.Deleted: display.Red, historyclient.Gap: display.Red}[r.ChangeType])
}

// textCell escapes text for a table. It returns "-" for an empty text.
func textCell(text string) string { return terminal.EscapeLine(cmp.Or(text, "-")) }

// wideTable is the value of --wide, which adds columns to a table of changes. Its methods build the table's rows.
type wideTable bool

func wideFlag(cmd *cobra.Command) *wideTable {
	return (*wideTable)(cmd.Flags().Bool("wide", false, "Also show the user agent and the audit ID of each change."))
}

func (wide wideTable) header(cells ...any) []any {
	cells = append(cells, "BY")
	if wide {
		cells = append(cells, "AGENT", "AUDIT ID")
	}
	return append(cells, "CHANGE")
}

func (wide wideTable) row(r *historyclient.Record, coloured bool, cells ...any) []any {
	cells = append(cells, textCell(r.Byline()))
	if wide {
		cells = append(cells, textCell(historyclient.UserAgents(r.Authors)), textCell(historyclient.AuditIDs(r.Authors)))
	}
	return append(cells, formatSummary(r, coloured))
}

// newHistoryChanges returns the "history changes" command.
func newHistoryChanges(environ []string) *cobra.Command {
	cmd := subcommand.New("changes [RESOURCE|OBJECT]...", "List what changed between two moments, by namespace or resource")
	cmd.Long = `Lists what changed between two moments.

    pebbledash history changes -n shop --from="10 minutes ago"
    pebbledash history changes deployments,configmaps --all-namespaces --from=14:05 --to=14:10

Status-only changes are listed only with --status. Events and leases are listed only if you
name them. The deletion of a namespace or a CustomResourceDefinition is one row, followed by the
objects that went with it and the command that undoes it.`
	var f historyFlags
	f.add(cmd, environ)
	cmd.Flags().BoolVarP(&f.allNamespaces, "all-namespaces", "A", false, "Include all namespaces and cluster-scoped objects.")
	from := cmd.Flags().String("from", "1h", "Start of the time range: "+historyclient.MomentHelp+".")
	to := cmd.Flags().String("to", "", "End of the time range, in the same format as --from. Defaults to the current time.")
	wide := wideFlag(cmd)
	withStatus := cmd.Flags().Bool("status", false, "Include status-only changes, and writes that changed nothing.")
	by := cmd.Flags().String("by", "", "List only the changes of this Kubernetes user or field manager, and those that followed from them.")
	expand := cmd.Flags().Bool("expand", false, "Give each change a row, even if it follows from the deletion of a namespace or a definition.")
	selectorText := selectorFlag(cmd)
	subcommand.AddWriteOutFlag(cmd, []string{subcommand.FormatTable, subcommand.FormatJSON}, func(cmd *cobra.Command, args []string, format string) error {
		targets, selector, err := f.selection(args, *selectorText)
		if err != nil {
			return err
		}
		hr, err := f.open(cmd, *from, *to, targets)
		if err != nil {
			return err
		}
		defer hr.close()
		hr.withAuthors = true
		if err := hr.checkObjects(cmd.ErrOrStderr(), targets); err != nil {
			return err
		}
		hr.onlyChanged = true
		var all []*historyclient.Record
		numHidden := 0
		unreadable := 0
		before := historyclient.Describer{Prefix: f.prefix, Excerpt: display.Shorten}
		_, err = hr.distinctVersions(targets, func(t target, v *historypb.Version) error {
			if !t.explicit && historyclient.IsHeartbeat(t.key, string(v.Key)) {
				return nil
			}
			r := before.Describe(v)
			switch {
			case v.Revision <= hr.head.From:
			case !selector.Empty() && before.Object == nil && before.Before == nil:
				unreadable++
			case !matches(selector, before.Object, before.Before):
			case !*withStatus && r.OnlyStatus():
				if *by == "" || r.IsBy(*by) {
					numHidden++
				}
			default:
				all = append(all, r)
			}
			return nil
		})
		if err != nil {
			return err
		}
		slices.SortStableFunc(all, byRevision)
		actions := historyclient.Actions(f.prefix, all)
		total := len(all)
		if all = historyclient.FilterBy(*by, all); len(all) == 0 && total > 0 {
			return fmt.Errorf("none of the %d changes names %q; users are known only with kube-apiserver's audit webhook%s",
				total, *by, hr.gapHint())
		}
		all = append(hr.period().Gaps(), all...)
		slices.SortStableFunc(all, byRevision)
		if *expand {
			actions = nil
		}
		if numHidden > 0 {
			fmt.Fprintf(cmd.ErrOrStderr(), "note: %d status-only changes are not shown; use --status to show them\n", numHidden)
		}
		if unreadable > 0 {
			fmt.Fprintf(cmd.ErrOrStderr(), "note: %d changes are not shown, because their labels cannot be read; they may be encrypted\n", unreadable)
		}
		if note := hr.coverageNote(); note != "" {
			fmt.Fprintln(cmd.ErrOrStderr(), "note: "+note)
		}
		hr.warnNotKept(cmd.ErrOrStderr())
		return display.Output(cmd, environ, func(out io.Writer) error {
			return f.writeRecords(out, format, all, actions, *wide, display.IsColoured(cmd.OutOrStdout(), environ))
		})
	})
	return cmd
}

func byRevision(a, b *historyclient.Record) int { return cmp.Compare(a.Revision, b.Revision) }

func (f *historyFlags) writeRecords(
	out io.Writer, format string, all []*historyclient.Record, actions []*historyclient.Action, wide wideTable, coloured bool,
) error {
	if format == subcommand.FormatJSON {
		enc := json.NewEncoder(out)
		for _, r := range all {
			if err := enc.Encode(r); err != nil {
				return err
			}
		}
		return nil
	}
	if len(all) == 0 {
		_, err := fmt.Fprintln(out, "Nothing has changed.")
		return err
	}
	tabs := display.NewTableWriter(out)
	tabs.Row(wide.header("TIME", "REVISION", "OBJECT")...)
	shown, all := historyclient.Fold(all, actions)
	for _, r := range all {
		row := wide.row(r, coloured, display.FormatTime(r.Millis), r.Revision, cmp.Or(f.shortKey(r.Key), "-"))
		if a := shown[r]; a != nil {
			row[len(row)-1] = a.Summary()
		}
		tabs.Row(row...)
	}
	err := tabs.Flush()
	for _, a := range actions {
		if err == nil && shown[a.Request] != nil {
			err = f.writeAction(out, a)
		}
	}
	return err
}

// shortKey returns a key without the control plane's prefix, escaped for a terminal.
func (f *historyFlags) shortKey(key string) string {
	return terminal.EscapeLine(strings.TrimPrefix(key, f.prefix.Root()))
}
