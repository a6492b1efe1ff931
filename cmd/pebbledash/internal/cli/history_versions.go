package cli

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"

	"github.com/spf13/cobra"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/gateway/historyclient"
	"github.com/pebbledash/pebbledash/gateway/historypb"
)

// newHistoryVersions returns the "history versions" command.
func newHistoryVersions(environ []string) *cobra.Command {
	cmd := newSubcommand("versions OBJECT", "List the versions of an object: when, by whom, and what changed")
	cmd.Long = `Lists the versions of an object, including compacted versions.

    pebbledash history versions deployments/web -n shop
    pebbledash history versions widgets.example.com/w -w yaml`
	var f historyFlags
	f.add(cmd, environ)
	from := cmd.Flags().String("from", "", "Start of the time range: "+historyclient.MomentHelp+". Defaults to the beginning of the history.")
	to := cmd.Flags().String("to", "", "End of the time range, in the same format as --from. Defaults to the current time.")
	wide := wideFlag(cmd)
	addWriteOutFlag(cmd, []string{formatTable, formatJSON, formatYAML}, func(cmd *cobra.Command, args []string, format string) error {
		targets, err := f.targets(args)
		if err != nil {
			return err
		}
		if len(targets) != 1 || targets[0].end != "" {
			return usageError{errors.New("\"history versions\" takes one object, such as deployments/web, or one key; " +
				"use \"history changes\" for several objects")}
		}
		hr, err := f.open(cmd, *from, *to, targets)
		if err != nil {
			return err
		}
		defer hr.close()
		hr.withAuthors = true
		found := false
		err = output(cmd, environ, func(out io.Writer) error {
			coloured := isColoured(cmd.OutOrStdout(), environ)
			tabs := newTableWriter(out)
			before := historyclient.Describer{Prefix: f.prefix, Excerpt: shorten}
			err := hr.versions(targets[0], func(v *historypb.Version) error {
				if !found && format == formatTable {
					tabs.row(wide.header("TIME", "REVISION")...)
				}
				found = true
				if format == formatYAML {
					return writeYAML(out, keyValue(v), false)
				}
				r := before.Describe(v)
				if format == formatJSON {
					return json.NewEncoder(out).Encode(r)
				}
				tabs.row(wide.row(r, coloured, formatTime(r.Millis), r.Revision)...)
				return tabs.err
			})
			if err != nil {
				return err
			}
			return tabs.flush()
		})
		if err != nil {
			return err
		}
		if note := hr.coverageNote(); note != "" {
			fmt.Fprintln(cmd.ErrOrStderr(), "note: "+note)
		}
		if !found {
			return fmt.Errorf("no versions found for %s", &targets[0])
		}
		return nil
	})
	return cmd
}

func keyValue(v *historypb.Version) *mvccpb.KeyValue {
	return &mvccpb.KeyValue{
		Key: v.Key, Value: v.Value, ModRevision: v.Revision, CreateRevision: v.CreateRevision, Version: v.Version, Lease: v.Lease,
	}
}
