package inspectcmd

import (
	"cmp"
	"errors"
	"fmt"
	"io"

	"github.com/spf13/cobra"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/display"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/subcommand"
	"github.com/pebbledash/pebbledash/storage/inspect"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// NewDump returns the "dump" command.
func NewDump() *cobra.Command {
	var prefix string
	var revision int64
	var keysOnly bool
	cmd := NewDataDirCommand("dump", "Print the keys in a stopped member's data directory",
		[]string{"DATA_DIR"}, []string{subcommand.FormatSimple, subcommand.FormatJSON, subcommand.FormatTable, subcommand.FormatYAML},
		func(cmd *cobra.Command, dir *inspect.Dir, out io.Writer, format string, _ []string) error {
			if revision < 0 {
				return subcommand.UsageError{Err: errors.New("--revision must not be negative")}
			}
			if err := NoteUnapplied(cmd.ErrOrStderr(), dir); err != nil {
				return err
			}
			table := display.NewTableWriter(out)
			if format == subcommand.FormatTable && keysOnly {
				table.Row("KEY")
			} else if format == subcommand.FormatTable {
				table.Row("KEY", "REVISION", "CREATED", "VERSION", "LEASE", "SIZE")
			}
			span := mvcc.SpanOf([]byte(prefix), []byte(clientv3.GetPrefixRangeEnd(prefix)))
			err := dir.Keys(cmd.Context(), span, revision, keysOnly, func(kv *mvccpb.KeyValue) (err error) {
				switch {
				case format == subcommand.FormatJSON:
					err = display.WriteJSON(out, kv)
				case format == subcommand.FormatYAML:
					err = display.WriteYAML(out, kv, keysOnly)
				case format == subcommand.FormatTable && keysOnly:
					table.Row(display.Printable(kv.Key))
				case format == subcommand.FormatTable:
					table.Row(display.Printable(kv.Key), kv.ModRevision, kv.CreateRevision, kv.Version, display.FormatLease(kv.Lease), len(kv.Value))
				case keysOnly:
					_, err = fmt.Fprintf(out, "%s\n", kv.Key)
				default:
					_, err = fmt.Fprintf(out, "%s\n%s\n", kv.Key, kv.Value)
				}
				return cmp.Or(err, table.Err)
			})
			return errors.Join(err, table.Flush())
		})
	cmd.Long = `Prints the keys in a stopped member's data directory, in order. The formats:

  simple  a line with the key, and a line with the value
  json    an object for each key, as in the output of "etcdctl get -w json"
  table   revisions, version, lease and size of each key, without the value
  yaml    Kubernetes' objects as YAML, including those stored as protobuf`
	fs := cmd.Flags()
	fs.StringVar(&prefix, "prefix", "", "Print only keys with this prefix.")
	fs.Int64Var(&revision, "revision", 0, "Print the keys as they were at this revision; 0 for the newest.")
	fs.BoolVar(&keysOnly, "keys-only", false, "Do not print the values.")
	return cmd
}
