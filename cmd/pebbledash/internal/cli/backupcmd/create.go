package backupcmd

import (
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/connect"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/display"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/subcommand"
	"github.com/pebbledash/pebbledash/gateway/backupclient"
	"github.com/pebbledash/pebbledash/pkg/bytesize"
	"github.com/pebbledash/pebbledash/storage/backup"
	"github.com/pebbledash/pebbledash/storage/member"
)

const maxReuseAgeHelp = "Age at which a stored file is uploaded again instead of reused. " +
	"A bucket's lifecycle rules and locks count from the upload."

func newBackupCreate(environ []string) *cobra.Command {
	cmd := subcommand.New("create", "Add a backup of a running cluster to a repository")
	cmd.Long = `Adds a backup to a repository, and creates the repository if needed. The backup contains the whole
store at one revision, including all writes that were acknowledged before the backup began. It
does not block writes. A new repository needs --encryption-key-file, or --allow-unencrypted.

If the cluster continues an earlier backup, even after a compaction, the new one is incremental: it
stores only the changed keys. Once the incremental backups add up to the size of the last full
backup, the next backup is a full backup.

The command reads back the stored files on which the backup builds. It uploads new copies of
those that are lost, damaged, archived, too old, or encrypted with an older key.`
	cmd.Args = subcommand.NoArguments
	repoFlags := connect.AddRepositoryFlags(cmd, environ)
	repoFlags.AddCreationFlags()
	full := cmd.Flags().Bool("full", false, "Take a full backup. Files that are already in the repository are not transferred again.")
	quick := cmd.Flags().Bool("quick", false, "For an incremental backup, check only the sizes, times and storage classes of "+
		"the stored files, instead of reading them.")
	maxReuseAge := cmd.Flags().Duration("max-reuse-age", backup.DefaultMaxReuseAge, maxReuseAgeHelp)
	var f connect.ClientFlags
	f.Add(cmd.Flags())
	subcommand.AddWriteOutFlag(cmd, []string{subcommand.FormatSimple, subcommand.FormatJSON}, func(cmd *cobra.Command, _ []string, format string) (err error) {
		if *maxReuseAge <= 0 {
			return subcommand.UsageError{Err: errors.New("--max-reuse-age must be positive")}
		}
		cfg, err := f.Config(cmd, environ)
		if err != nil {
			return err
		}
		began := time.Now()
		r, err := repoFlags.Open(cmd.Context(), backup.OpenOrCreate)
		if err != nil {
			return err
		}
		to, err := connect.WhileInUse(cmd.Context(), cmd.ErrOrStderr(), r.Create)
		if err != nil {
			return err
		}
		defer func() { err = errors.Join(err, to.Close()) }()
		to.Quick = *quick
		to.MaxReuseAge = *maxReuseAge
		bar := display.NewProgress(cmd.ErrOrStderr(), "backup", 0)
		m, err := backupclient.Run(cmd.Context(), cfg, to, backupclient.Options{Full: *full, Progress: func(p backupclient.Progress) {
			bar.Set(p.Bytes, p.Total, bytesize.Etcd(p.New)+" new")
		}})
		bar.End()
		if err != nil {
			return err
		}
		for _, err := range to.Damage {
			fmt.Fprintf(cmd.ErrOrStderr(), "warning: older backups may be incomplete: %v\n", err)
		}
		if len(m.Alarms) > 0 {
			fmt.Fprintf(cmd.ErrOrStderr(), "warning: the cluster had active alarms when the backup was taken: %s\n", strings.Join(m.Alarms, ", "))
		}
		if m.Kind() == backup.KindFull && m.Hash == nil {
			fmt.Fprintln(cmd.ErrOrStderr(), "warning: the member gave no hash of its data, so verify cannot compare this backup with it")
		}
		if m.Lag.Behind > member.MaxSightingAge {
			fmt.Fprintf(cmd.ErrOrStderr(), "warning: the backup ends at %v: %s\n", m.Point(), describeLag(m.Lag.Behind))
		}
		if m.Unconfirmed {
			fmt.Fprintln(cmd.ErrOrStderr(), "warning: the backup may lack the newest writes: the member is a learner, has a CORRUPT alarm, or could not reach a quorum")
		}
		if format == subcommand.FormatJSON {
			return json.NewEncoder(cmd.OutOrStdout()).Encode(reportOf(m))
		}
		_, err = fmt.Fprintf(cmd.OutOrStdout(), "backup %s of member %s at revision %d: %s, %s, of which %s are new, in %.1f s\n",
			m.ID, m.Member, m.Revision, m.Kind(), bytesize.Etcd(m.Bytes()), bytesize.Etcd(m.NewBytes), time.Since(began).Seconds())
		return err
	})
	return cmd
}
