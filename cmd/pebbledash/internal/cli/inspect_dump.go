package cli

import (
	"cmp"
	"errors"
	"fmt"
	"io"

	"github.com/spf13/cobra"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/pebbledash/pebbledash/storage/inspect"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

func newDump() *cobra.Command {
	var prefix string
	var revision int64
	var keysOnly bool
	cmd := newDataDirCommand("dump", "Print the keys in a stopped member's data directory",
		[]string{"DATA_DIR"}, []string{formatSimple, formatJSON, formatTable, formatYAML},
		func(cmd *cobra.Command, dir *inspect.Dir, out io.Writer, format string, _ []string) error {
			if revision < 0 {
				return usageError{errors.New("--revision must not be negative")}
			}
			if err := noteUnapplied(cmd.ErrOrStderr(), dir); err != nil {
				return err
			}
			table := newTableWriter(out)
			if format == formatTable && keysOnly {
				table.row("KEY")
			} else if format == formatTable {
				table.row("KEY", "REVISION", "CREATED", "VERSION", "LEASE", "SIZE")
			}
			span := mvcc.SpanOf([]byte(prefix), []byte(clientv3.GetPrefixRangeEnd(prefix)))
			err := dir.Keys(cmd.Context(), span, revision, keysOnly, func(kv *mvccpb.KeyValue) (err error) {
				switch {
				case format == formatJSON:
					err = writeJSON(out, kv)
				case format == formatYAML:
					err = writeYAML(out, kv, keysOnly)
				case format == formatTable && keysOnly:
					table.row(printable(kv.Key))
				case format == formatTable:
					table.row(printable(kv.Key), kv.ModRevision, kv.CreateRevision, kv.Version, formatLease(kv.Lease), len(kv.Value))
				case keysOnly:
					_, err = fmt.Fprintf(out, "%s\n", kv.Key)
				default:
					_, err = fmt.Fprintf(out, "%s\n%s\n", kv.Key, kv.Value)
				}
				return cmp.Or(err, table.err)
			})
			return errors.Join(err, table.flush())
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
