package app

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
	cmd := newDataDirCommand("history", "Show what changed, when and by whom, and restore earlier versions of objects",
		[]string{"DATA_DIR", "KEY"}, []string{formatTable, formatSimple, formatJSON, formatYAML},
		func(cmd *cobra.Command, dir *inspect.Dir, out io.Writer, format string, args []string) error {
			if err := noteUnapplied(cmd.ErrOrStderr(), dir); err != nil {
				return err
			}
			w := newVersionWriter(out, format)
			found := false
			err := dir.History(cmd.Context(), []byte(args[1]), func(v *mvcc.Version) error {
				found = true
				return w.version(v)
			})
			if err == nil && !found {
				return fmt.Errorf("key %q was not found at any stored revision", args[1])
			}
			return errors.Join(err, w.flush())
		})
	cmd.Long = `Shows what changed, when and by whom, even after compactions, and restores earlier versions of objects.
The commands below query a running member. To read a stopped member instead, pass its data directory
and a key: this prints every stored version of that key.`
	args, run := cmd.Args, cmd.RunE
	cmd.Args = func(cmd *cobra.Command, given []string) error {
		if len(given) == 0 {
			return nil
		}
		return args(cmd, given)
	}
	cmd.RunE = func(cmd *cobra.Command, given []string) error {
		if len(given) == 0 {
			return cmd.Help()
		}
		return run(cmd, given)
	}
	cmd.AddCommand(newHistoryVersions(environ), newHistoryChanges(environ), newHistoryDiff(environ), newHistoryManifests(environ), newHistoryApply(environ))
	return cmd
}

// versionWriter prints the versions of a key for the "history" command.
type versionWriter struct {
	out    io.Writer
	format string
	tabs   *tableWriter
}

func newVersionWriter(out io.Writer, format string) *versionWriter {
	w := &versionWriter{out: out, format: format}
	if format == formatTable {
		w.tabs = newTableWriter(out)
		w.tabs.row("REVISION", "CREATED", "VERSION", "LEASE", "SIZE", "VALUE")
	}
	return w
}

func (w *versionWriter) version(v *mvcc.Version) (err error) {
	kv := &mvccpb.KeyValue{
		Key: v.Key, Value: v.Value, ModRevision: v.Rev.Main,
		CreateRevision: v.Head.Create, Version: v.Head.Version, Lease: v.Head.Lease,
	}
	switch {
	case w.format == formatJSON:
		return writeJSON(w.out, kv)
	case w.format == formatYAML:
		return writeYAML(w.out, kv, false)
	case w.format == formatTable && v.Tombstone:
		w.tabs.row(v.Rev.Main, "-", "-", "-", "-", "(deleted)")
		return w.tabs.err
	case w.format == formatTable:
		w.tabs.row(v.Rev.Main, v.Head.Create, v.Head.Version, formatLease(v.Head.Lease), len(v.Value), shorten(v.Value))
		return w.tabs.err
	case v.Tombstone:
		_, err = fmt.Fprintf(w.out, "revision %d: deleted\n", v.Rev.Main)
	default:
		_, err = fmt.Fprintf(w.out, "revision %d: created at %d, version %d, lease %s, %d bytes\n%s\n",
			v.Rev.Main, v.Head.Create, v.Head.Version, formatLease(v.Head.Lease), len(v.Value), v.Value)
	}
	return err
}

func (w *versionWriter) flush() error {
	if w.tabs != nil {
		return w.tabs.flush()
	}
	return nil
}
