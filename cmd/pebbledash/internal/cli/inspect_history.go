package cli

import (
	"errors"
	"fmt"
	"io"

	"github.com/spf13/cobra"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/storage/inspect"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// newHistory returns the "history" command. Without a subcommand, it reads a data directory. Its subcommands query a
// running member instead.
func newHistory(environ []string) *cobra.Command {
	var d decrypter
	cmd := newDataDirCommand("history", "Show what changed, when and by whom, and restore earlier versions of objects",
		[]string{"DATA_DIR", "KEY"}, []string{formatTable, formatSimple, formatJSON, formatYAML},
		func(cmd *cobra.Command, dir *inspect.Dir, out io.Writer, format string, args []string) error {
			if err := noteUnapplied(cmd.ErrOrStderr(), dir); err != nil {
				return err
			}
			if err := d.load(cmd); err != nil {
				return err
			}
			table := newTableWriter(out)
			if format == formatTable {
				table.row("REVISION", "CREATED", "VERSION", "LEASE", "SIZE", "VALUE")
			}
			found := false
			err := dir.History(cmd.Context(), []byte(args[1]), func(v *mvcc.Version) error {
				found = true
				if d.keys != nil {
					v.Value = d.maybeDecrypt(cmd.Context(), v.Key, v.Value)
				}
				return writeVersion(out, table, format, v)
			})
			if err == nil && !found {
				return fmt.Errorf("key %q was not found at any stored revision", args[1])
			}
			return errors.Join(err, table.flush())
		})
	cmd.Long = `Shows what changed, when and by whom, even after compactions, and restores earlier versions of objects.
The commands below query a running member. To read a stopped member instead, pass its data directory
and a key: this prints every stored version of that key.`
	d.addFlag(cmd.Flags())
	args, run := cmd.Args, cmd.RunE
	cmd.Args = func(cmd *cobra.Command, cmdArgs []string) error {
		if len(cmdArgs) == 0 {
			return nil
		}
		return args(cmd, cmdArgs)
	}
	cmd.RunE = func(cmd *cobra.Command, cmdArgs []string) error {
		if len(cmdArgs) == 0 {
			return cmd.Help()
		}
		return run(cmd, cmdArgs)
	}
	cmd.AddCommand(newHistoryVersions(environ), newHistoryChanges(environ), newHistoryDiff(environ), newHistoryManifests(environ), newHistoryApply(environ),
		newHistoryPurge(environ))
	return cmd
}

func writeVersion(out io.Writer, table *tableWriter, format string, v *mvcc.Version) (err error) {
	kv := &mvccpb.KeyValue{
		Key: v.Key, Value: v.Value, ModRevision: v.Rev.Main,
		CreateRevision: v.Head.Create, Version: v.Head.Version, Lease: v.Head.Lease,
	}
	switch {
	case format == formatJSON:
		return writeJSON(out, kv)
	case format == formatYAML:
		return writeYAML(out, kv, false)
	case format == formatTable && v.Tombstone:
		table.row(v.Rev.Main, "-", "-", "-", "-", "(deleted)")
		return table.err
	case format == formatTable:
		table.row(v.Rev.Main, v.Head.Create, v.Head.Version, formatLease(v.Head.Lease), len(v.Value), shorten(v.Value))
		return table.err
	case v.Tombstone:
		_, err = fmt.Fprintf(out, "revision %d: deleted\n", v.Rev.Main)
	default:
		_, err = fmt.Fprintf(out, "revision %d: created at %d, version %d, lease %s, %d bytes\n%s\n",
			v.Rev.Main, v.Head.Create, v.Head.Version, formatLease(v.Head.Lease), len(v.Value), v.Value)
	}
	return err
}
