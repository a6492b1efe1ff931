package backupcmd

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/connect"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/display"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/subcommand"
	"github.com/pebbledash/pebbledash/gateway/backupclient"
	"github.com/pebbledash/pebbledash/gateway/dial"
	"github.com/pebbledash/pebbledash/storage/backup"
	"github.com/pebbledash/pebbledash/storage/member"
)

func newBackupVerify(environ []string) *cobra.Command {
	cmd := subcommand.New("verify [ID...]", "Check backups by restoring them into a scratch directory")
	cmd.Long = `Restores each backup into a scratch directory, and applies the changes that were stored after it.
If IDs are given, only those backups are verified. The repository is not modified. The exit code
is 1 if anything is damaged, missing, or could not be checked.

It checks all checksums, and checks the restored data as "pebbledash verify" does. A full backup
must have the hash that the member reported. After the changes are applied, the data must have the
same hash as the next backup.

With --against-cluster, it restores only the newest revision in the repository, and compares its
hash with the running cluster's hash. The cluster must not have compacted that revision yet.
A mirror must be in step with its source.`
	repoFlags := connect.AddRepositoryFlags(cmd, environ)
	scratch := connect.AddScratchFlag(cmd)
	live := cmd.Flags().Bool("against-cluster", false, "Compare the newest revision in the repository with the running "+
		"cluster at --endpoints.")
	var client connect.ClientFlags
	client.Add(cmd.Flags())
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if *live && len(args) > 0 {
			return subcommand.UsageError{Err: errors.New("--against-cluster cannot be combined with backup IDs")}
		}
		return repoFlags.ReadData(cmd.Context(), func(r *backup.Repository, c *backup.Catalog) error {
			if !*live {
				return verifyBackups(cmd, r, c, args, *scratch)
			}
			cfg, err := client.Config(cmd, environ)
			if err != nil {
				return err
			}
			return verifyAgainstCluster(cmd, r, c, cfg, *scratch)
		})
	}
	return cmd
}

func verifyBackups(cmd *cobra.Command, r *backup.Repository, c *backup.Catalog, ids []string, scratch string) error {
	if len(ids) == 0 {
		ids = c.IDs
	}
	if len(ids) == 0 {
		return fmt.Errorf("repository %s has no backups", r)
	}
	out := cmd.OutOrStdout()
	var bad []string
	unchecked := 0
	for i, id := range ids {
		if err := c.Damaged[id]; errors.Is(err, backup.ErrNeedsUpgrade) {
			return err
		} else if err != nil {
			bad = append(bad, id)
			writeVerifyResult(out, backup.VerifyResult{ID: id, Damage: []string{err.Error()}})
			continue
		}
		p, err := c.Find(id)
		if errors.As(err, new(*backup.AmbiguousError)) {
			return fmt.Errorf("%q is ambiguous, because the repository has several backup lines: give the IDs that "+
				"\"pebbledash backup list\" shows, or none to verify all backups", id)
		}
		if err != nil {
			return err
		}
		ids[i] = p.Backup.ID
	}
	checks := c.Checks(ids)
	total := int64(0)
	for _, check := range checks {
		total += check.Plan.Bytes()
	}
	err := connect.WithScratch(cmd, scratch, total, func(s backup.Scratch, bar *display.Progress) error {
		return r.Verify(cmd.Context(), checks, s, func(v backup.VerifyResult) {
			bar.Line.Erase()
			writeVerifyResult(out, v)
			if len(v.Damage) > 0 {
				bad = append(bad, v.ID)
			} else if v.Err != nil {
				unchecked++
			}
		})
	})
	if err == nil && len(bad) == 0 && unchecked > 0 {
		err = fmt.Errorf("%d of %d backups could not be checked (see above)", unchecked, len(ids))
	}
	if err != nil || len(bad) == 0 {
		return err
	}
	slices.Sort(bad)
	advice := `if the cluster still runs, run "pebbledash backup create --full"; "backup restore" avoids damaged files where it can`
	if r.IsEncrypted() {
		// Tell the user to check the encryption keys first, because a missing key makes an intact file look damaged.
		advice = "first check that the key file contains every key that was used to write backups; if it does, " + advice
	}
	return fmt.Errorf("%d of %d backups failed the check (IDs: %s; details above); %s",
		len(bad), len(ids), strings.Join(bad, ", "), advice)
}

func writeVerifyResult(out io.Writer, v backup.VerifyResult) {
	for _, d := range v.Damage {
		fmt.Fprintf(out, "damaged: backup %s: %s\n", v.ID, d)
	}
	if v.Err != nil {
		fmt.Fprintf(out, "not checked: backup %s: %v\n", v.ID, v.Err)
	}
	if len(v.Damage) > 0 || v.Err != nil {
		return
	}
	text := fmt.Sprintf("backup %s at revision %d: %d keys, %d versions, %d leases, hash %d", v.ID, v.Revision, v.Rows.Keys, v.Rows.Versions, v.Rows.Leases, v.Hash)
	if v.MatchesMemberHash {
		text += ", matches the member's hash"
	}
	if v.MatchesSegments {
		text += ", matches the previous backup plus the changes since then"
	}
	if v.Segments > 0 {
		text += fmt.Sprintf("; %d segments up to revision %d", v.Segments, v.ReachedRevision)
	}
	fmt.Fprintln(out, text+": ok")
}

func verifyAgainstCluster(cmd *cobra.Command, r *backup.Repository, c *backup.Catalog, cfg dial.Config, scratch string) error {
	last, err := backupclient.LastBackup(cmd.Context(), cfg, r, c)
	if err != nil {
		return err
	}
	p, err := c.Newest(last.Line)
	if err != nil {
		return err
	}
	// Request the hash first. By the time the restore ends, the cluster may have compacted p.Revision.
	want, err := backupclient.Hash(cmd.Context(), cfg, p.Revision)
	if err != nil {
		return fmt.Errorf("cannot get the cluster's hash at revision %d: %w", p.Revision, err)
	}
	var got uint32
	err = connect.WithScratch(cmd, scratch, p.Bytes(), func(s backup.Scratch, _ *display.Progress) error {
		return r.WithRestored(cmd.Context(), p, s, func(restored *backup.Restored) (err error) {
			if want.Compacted < restored.Compacted() {
				// The cluster's hash includes compacted versions that the backup lacks, so the hashes cannot match.
				return fmt.Errorf("cannot compare hashes at revision %d, because the cluster was compacted at exactly "+
					"that revision; write any key to the cluster, take a new backup, and try again", p.Revision)
			}
			got, err = restored.Hash(cmd.Context(), want.Compacted)
			return err
		})
	})
	if err != nil {
		return err
	}
	if got != want.Sum {
		return fmt.Errorf("hash mismatch: %v has hash %d in the repository, but %d in the cluster", p.Point, got, want.Sum)
	}
	behind, err := backupclient.Behind(cmd.Context(), cfg, last)
	if err != nil {
		return fmt.Errorf("the hashes are equal, but the cluster does not tell whether it is a mirror that is behind: %w", err)
	}
	if behind > member.MaxSightingAge {
		return fmt.Errorf("%v has the same hash in the repository and in the cluster, but %s", p.Point, describeLag(behind))
	}
	_, err = fmt.Fprintf(cmd.OutOrStdout(), "%v has hash %d in the repository and in the cluster: ok\n", p.Point, got)
	return err
}

// describeLag tells what the backups of a mirror lack.
func describeLag(behind time.Duration) string {
	return fmt.Sprintf(`the member is a copy that was last in step with its source %v ago, so later writes are missing; `+
		`see "pebbledash mirror status"`, behind.Round(time.Second))
}
