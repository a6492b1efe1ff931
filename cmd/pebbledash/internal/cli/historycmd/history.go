package historycmd

import (
	"errors"
	"fmt"
	"io"

	"github.com/spf13/cobra"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/display"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/inspectcmd"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/subcommand"
	"github.com/pebbledash/pebbledash/storage/inspect"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// NewHistory returns the "history" command. Without a subcommand, it reads a data directory. Its subcommands query a
// running member instead.
func NewHistory(environ []string) *cobra.Command {
	var d Decrypter
	cmd := inspectcmd.NewDataDirCommand("history", "Show what changed, when and by whom, and restore earlier versions of objects",
		[]string{"DATA_DIR", "KEY"}, []string{subcommand.FormatTable, subcommand.FormatSimple, subcommand.FormatJSON, subcommand.FormatYAML},
		func(cmd *cobra.Command, dir *inspect.Dir, out io.Writer, format string, args []string) error {
			if err := inspectcmd.NoteUnapplied(cmd.ErrOrStderr(), dir); err != nil {
				return err
			}
			if err := d.load(cmd); err != nil {
				return err
			}
			table := display.NewTableWriter(out)
			if format == subcommand.FormatTable {
				table.Row("REVISION", "CREATED", "VERSION", "LEASE", "SIZE", "VALUE")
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
			return errors.Join(err, table.Flush())
		})
	cmd.Long = `Shows what changed, when and by whom, even after compactions, and restores earlier versions of objects.
The commands below query a running member. To read a stopped member instead, pass its data directory
and a key: this prints every stored version of that key.`
	d.AddFlag(cmd.Flags())
	args := cmd.Args
	run := cmd.RunE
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
	cmd.AddCommand(newHistoryVersions(environ), newHistoryChanges(environ), newHistoryDiff(environ), newHistoryManifests(environ), NewApply(environ),
		newHistoryPurge(environ))
	return cmd
}

func writeVersion(out io.Writer, table *display.TableWriter, format string, v *mvcc.Version) (err error) {
	kv := &mvccpb.KeyValue{
		Key: v.Key, Value: v.Value, ModRevision: v.Rev.Main,
		CreateRevision: v.Head.Create, Version: v.Head.Version, Lease: v.Head.Lease,
	}
	switch {
	case format == subcommand.FormatJSON:
		return display.WriteJSON(out, kv)
	case format == subcommand.FormatYAML:
		return display.WriteYAML(out, kv, false)
	case format == subcommand.FormatTable && v.Tombstone:
		table.Row(v.Rev.Main, "-", "-", "-", "-", "(deleted)")
		return table.Err
	case format == subcommand.FormatTable:
		table.Row(v.Rev.Main, v.Head.Create, v.Head.Version, display.FormatLease(v.Head.Lease), len(v.Value), display.Shorten(v.Value))
		return table.Err
	case v.Tombstone:
		_, err = fmt.Fprintf(out, "revision %d: deleted\n", v.Rev.Main)
	default:
		_, err = fmt.Fprintf(out, "revision %d: created at %d, version %d, lease %s, %d bytes\n%s\n",
			v.Rev.Main, v.Head.Create, v.Head.Version, display.FormatLease(v.Head.Lease), len(v.Value), v.Value)
	}
	return err
}
