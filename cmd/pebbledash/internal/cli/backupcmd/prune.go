package backupcmd

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/connect"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/subcommand"
	"github.com/pebbledash/pebbledash/pkg/bytesize"
	"github.com/pebbledash/pebbledash/storage/backup"
)

// addRetentionFlags adds the --keep flags, which set the fields of r. Each flag defaults to the current value of
// its field.
func addRetentionFlags(fs *pflag.FlagSet, r *backup.Retention, otherLines *time.Duration) {
	fs.IntVar(&r.Last, "keep", r.Last, "Number of most recent backups to keep. Any point in time since the oldest of "+
		"these backups can still be restored.")
	fs.DurationVar(&r.Within, "keep-within", r.Within, "How far back to keep every point in time restorable, measured "+
		"from the newest backup.")
	fs.IntVar(&r.Hourly, "keep-hourly", r.Hourly, "Number of hourly backups to keep (the last backup of each hour).")
	fs.IntVar(&r.Daily, "keep-daily", r.Daily, "Number of daily backups to keep (the last backup of each day).")
	fs.IntVar(&r.Weekly, "keep-weekly", r.Weekly, "Keep one backup for each of this many weeks.")
	fs.DurationVar(otherLines, "keep-other-lines", backup.DefaultOtherLines, "How long a backup line must go without a backup "+
		"before the other --keep flags count its backups together with those of a later, restored cluster.")
}

// markUnstated sets the values of the absent --keep flags to [backup.Unstated].
func markUnstated(fs *pflag.FlagSet, r *backup.Retention, otherLines *time.Duration) {
	for name, count := range map[string]*int{"keep": &r.Last, "keep-hourly": &r.Hourly, "keep-daily": &r.Daily, "keep-weekly": &r.Weekly} {
		if !fs.Changed(name) {
			*count = backup.Unstated
		}
	}
	for name, period := range map[string]*time.Duration{"keep-within": &r.Within, "keep-other-lines": otherLines} {
		if !fs.Changed(name) {
			*period = backup.Unstated
		}
	}
}

func newBackupPrune(environ []string) *cobra.Command {
	cmd := subcommand.New("prune", "Delete old backups and changes from a repository")
	cmd.Long = `Deletes the backups that no --keep flag selects. It also deletes the files and changes that no
remaining backup needs. It always keeps the newest backup, and the one that "restore latest" would
use. --keep-hourly, --keep-daily and --keep-weekly count only the hours, days and weeks that have a
backup.

The backups of clusters that ran at the same time are counted separately, and so are those of a
cluster that was founded empty. To delete those of a discarded cluster, use --discard-line. While a
backup cannot be read, nothing is deleted.`
	cmd.Args = subcommand.NoArguments
	repoFlags := connect.AddRepositoryFlags(cmd, environ)
	var opts backup.PruneOptions
	addRetentionFlags(cmd.Flags(), &opts.Retention, &opts.OtherLines)
	cmd.Flags().StringVar(&opts.Discard, "discard-line", "", "Delete all backups and changes of this backup line. Stop its follower first.")
	cmd.Flags().BoolVar(&opts.DiscardUnreadable, "discard-unreadable", false, "Delete all backups whose manifests are damaged or need "+
		"another key. They may be another cluster's.")
	cmd.Flags().BoolVar(&opts.DryRun, "dry-run", false, "Only show what would be deleted.")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		if opts.Retention == (backup.Retention{}) && opts.Discard == "" && !opts.DiscardUnreadable && !cmd.Flags().Changed("keep") {
			return subcommand.UsageError{Err: errors.New("at least one of --keep, --keep-within, --keep-hourly, --keep-daily and --keep-weekly is required")}
		}
		r, err := repoFlags.Open(cmd.Context(), backup.Open)
		if err != nil {
			return err
		}
		ids, err := r.IDs(cmd.Context())
		if err != nil {
			return err
		}
		if len(ids) == 0 && opts.Discard == "" {
			// Do not prune if no backup was found, because all files would count as unused and be deleted. The files
			// might still be needed: the backups' manifests could be on an unmounted volume, or not copied yet.
			_, err = fmt.Fprintln(cmd.OutOrStdout(), "the repository has no backup, so nothing was removed; "+
				"to delete the files of a failed first backup, empty the repository by hand")
			return err
		}
		if !cmd.Flags().Changed("keep-other-lines") {
			recorded, err := r.Complete(cmd.Context(), backup.Policy{OtherLines: backup.Unstated}, "")
			if err != nil {
				return err
			}
			opts.OtherLines = max(opts.OtherLines, recorded.OtherLines)
		}
		p, err := connect.WhileInUse(cmd.Context(), cmd.ErrOrStderr(), func(ctx context.Context) (backup.PruneResult, error) {
			return r.PruneWith(ctx, opts)
		})
		verb := "removed"
		if opts.DryRun {
			verb = "would remove"
		}
		for _, id := range p.Removed { // A prune that fails may have removed some.
			fmt.Fprintf(cmd.OutOrStdout(), "%s backup %s\n", verb, id)
		}
		if err != nil {
			return err
		}
		_, err = fmt.Fprintf(cmd.OutOrStdout(), "%s %d backups and %d unneeded files (%s)\n", verb, len(p.Removed), p.Files, bytesize.Etcd(p.Bytes))
		return err
	}
	return cmd
}
