package app

import (
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/pebbledash/pebbledash/gateway/backupclient"
	"github.com/pebbledash/pebbledash/storage/backup"
)

func newBackupCreate(environ []string) *cobra.Command {
	cmd := newOffline("create", "Add a backup of a running cluster to a repository")
	cmd.Long = `Adds a backup to a repository, and creates the repository if needed. The backup contains
everything at one revision, with all writes that were acknowledged before. Writes are not
blocked.

The backup is incremental if the cluster's history continues the previous backup: it adds only
the changes. It is full once the increments are as large as the last full backup.`
	cmd.Args = noArguments
	where := addRepositoryFlags(cmd, environ)
	full := cmd.Flags().Bool("full", false, "Take a full backup. Files that are already in the repository are not transferred again.")
	var f clientFlags
	f.add(cmd.Flags())
	writeOut(cmd, []string{formatSimple, formatJSON}, func(cmd *cobra.Command, _ []string, format string) (err error) {
		if err := f.fromEnv(cmd.Flags(), environ); err != nil {
			return err
		}
		cfg, err := f.config(cmd.ErrOrStderr())
		if err != nil {
			return err
		}
		began := time.Now()
		r, err := where.open(cmd.Context(), backup.OpenOrMake)
		if err != nil {
			return err
		}
		to, err := r.Create(cmd.Context())
		if err != nil {
			return err
		}
		defer func() { err = errors.Join(err, to.Close()) }()
		bar := newProgress(cmd.ErrOrStderr(), "backup", 0)
		m, err := backupclient.Run(cmd.Context(), cfg, to, backupclient.Options{Full: *full, Progress: func(p backupclient.Progress) {
			bar.set(p.Bytes, p.Total, humanBytes(p.New)+" new")
		}})
		bar.end()
		if err != nil {
			return err
		}
		if len(m.Alarms) > 0 {
			fmt.Fprintf(cmd.ErrOrStderr(), "warning: alarms were raised: %s\n", strings.Join(m.Alarms, ", "))
		}
		if format == formatJSON {
			return json.NewEncoder(cmd.OutOrStdout()).Encode(reportOf(m))
		}
		_, err = fmt.Fprintf(cmd.OutOrStdout(), "backup %s of member %s at revision %d: %s, %s, of which %s are new, in %.1f s\n",
			m.ID, m.Member, m.Revision, m.Kind(), humanBytes(m.Bytes()), humanBytes(m.NewBytes), time.Since(began).Seconds())
		return err
	})
	return cmd
}
