package backupcmd

import (
	"encoding/json"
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
	"github.com/pebbledash/pebbledash/pkg/bytesize"
	"github.com/pebbledash/pebbledash/storage/backup"
)

// backupReport describes a backup. Programs parse its JSON, so fields may only be added.
type backupReport struct {
	ID         string    `json:"id"`
	Time       time.Time `json:"time"`
	ClusterID  string    `json:"cluster_id"`
	MemberID   string    `json:"member_id"`
	Member     string    `json:"member"`
	Version    string    `json:"version"`
	Revision   int64     `json:"revision"`
	Compacted  int64     `json:"compacted"`
	Files      int       `json:"files"`
	TotalBytes int64     `json:"total_bytes"`
	NewBytes   int64     `json:"new_bytes"`
	BasedOn    string    `json:"based_on"`
	Alarms     []string  `json:"alarms"`
	Kind       string    `json:"kind"`
	Line       string    `json:"line"`
	// KeyID is the fingerprint of the key that encrypts the backup, if it is known.
	KeyID string `json:"key_id,omitempty"`
	// Damage is the error from reading the backup's damaged manifest file. If it is set, all fields except ID are
	// empty.
	Damage string `json:"damage,omitempty"`
	// needsUpgrade is set if the backup's manifest file is intact, but has a newer format.
	needsUpgrade bool
}

func reportOf(m *backup.Manifest) backupReport {
	return backupReport{
		ID: m.ID, Time: m.Time, ClusterID: m.ClusterID, MemberID: m.MemberID, Member: m.Member, Version: m.Version,
		Revision: m.Revision, Compacted: m.Compacted, Files: len(m.Files) + len(m.Increments), TotalBytes: m.Bytes(), NewBytes: m.NewBytes,
		BasedOn: m.BasedOn, Alarms: append([]string{}, m.Alarms...), Kind: m.Kind(), Line: m.Plan().Line, KeyID: m.KeyID,
	}
}

// spanReport describes a restorable period or a gap. Programs parse its JSON, so fields may only be added.
type spanReport struct {
	Line      string `json:"line"`
	ClusterID string `json:"cluster_id"`
	// Covered is true for a period that can be restored, and false for a gap between such periods.
	Covered bool `json:"covered"`
	// From is where the period or gap begins. A gap begins where the previous period ends.
	From backup.Point `json:"from"`
	// To is where the period or gap ends. A gap ends where the next period begins. If no period follows, the gap ends
	// at the last stored change.
	To backup.Point `json:"to"`
}

func newBackupList(environ []string) *cobra.Command {
	cmd := subcommand.New("list", "List the backups in a repository, and the time ranges that can be restored")
	cmd.Long = `Lists the backups, oldest first. A second table shows the time ranges that can be restored, and the
gaps between them. Each backup belongs to a "line", which is one unbroken sequence of revisions.
A new line begins when the cluster is restored or replaced.`
	cmd.Args = subcommand.NoArguments
	repoFlags := connect.AddRepositoryFlags(cmd, environ)
	onlyCoverage := cmd.Flags().Bool("coverage", false, "List only the periods that can be restored and the gaps "+
		"between them. Without this flag, the \"simple\" and \"json\" formats list only the backups.")
	subcommand.AddWriteOutFlag(cmd, []string{subcommand.FormatTable, subcommand.FormatSimple, subcommand.FormatJSON}, func(cmd *cobra.Command, _ []string, format string) error {
		return repoFlags.Read(cmd.Context(), func(_ *backup.Repository, c *backup.Catalog) error {
			out := cmd.OutOrStdout()
			if !*onlyCoverage {
				if err := writeReports(out, format, backupHeader, backupReports(c)); err != nil || format != subcommand.FormatTable {
					return err
				}
			}
			return writeReports(out, format, spanHeader, spanReports(c))
		})
	})
	return cmd
}

func backupReports(c *backup.Catalog) []backupReport {
	all := []backupReport{}
	for _, m := range c.Backups {
		all = append(all, reportOf(m))
	}
	for id, err := range c.Damaged {
		all = append(all, backupReport{ID: id, Damage: err.Error(), needsUpgrade: errors.Is(err, backup.ErrNeedsUpgrade)})
	}
	slices.SortFunc(all, func(a, b backupReport) int { return strings.Compare(a.ID, b.ID) })
	return all
}

func spanReports(c *backup.Catalog) []spanReport {
	all := []spanReport{}
	// Scripts take the last row for the newest moment, so order the lines by their ends.
	byEnd := func(a, b *backup.Line) int {
		_, aEnded := a.Period()
		_, bEnded := b.Period()
		return aEnded.Compare(bEnded)
	}
	for _, l := range slices.SortedStableFunc(slices.Values(c.Lines), byEnd) {
		spans := l.Spans()
		for i, s := range spans {
			if i > 0 {
				all = append(all, spanReport{l.Name, l.ClusterID(), false, spans[i-1].To, s.From})
			}
			all = append(all, spanReport{l.Name, l.ClusterID(), true, s.From, s.To})
		}
		if h := l.HoleAfter(spans[len(spans)-1]); h != nil {
			all = append(all, spanReport{l.Name, l.ClusterID(), false, h.From, h.To})
		}
	}
	return all
}

var (
	backupHeader = []string{"ID", "CLUSTER", "MEMBER", "REVISION", "COMPACTED", "FILES", "TOTAL SIZE", "NEW", "KIND", "LINE"}
	spanHeader   = []string{"LINE", "CLUSTER", "MOMENTS", "FROM", "TO", "FROM REVISION", "TO REVISION"}
)

func (r backupReport) row() []string {
	if r.Damage != "" {
		state := "damaged"
		if r.needsUpgrade {
			state = "newer format"
		}
		return append([]string{r.ID, state}, make([]string, len(backupHeader)-2)...)
	}
	return []string{
		r.ID, r.ClusterID, r.Member, fmt.Sprint(r.Revision), fmt.Sprint(r.Compacted), fmt.Sprint(r.Files),
		bytesize.Etcd(r.TotalBytes), bytesize.Etcd(r.NewBytes), r.Kind, r.Line,
	}
}

func (r spanReport) row() []string {
	moments := "covered"
	if !r.Covered {
		moments = "gap"
	}
	// Print milliseconds. Users pass these times to --at, and a rounded time might not be restorable.
	const layout = "2006-01-02T15:04:05.000Z"
	return []string{
		r.Line, r.ClusterID, moments, r.From.Time.UTC().Format(layout), r.To.Time.UTC().Format(layout),
		fmt.Sprint(r.From.Revision), fmt.Sprint(r.To.Revision),
	}
}

func writeReports[R interface{ row() []string }](out io.Writer, format string, header []string, all []R) error {
	if format == subcommand.FormatJSON {
		return json.NewEncoder(out).Encode(all)
	}
	var rows [][]string
	for _, r := range all {
		rows = append(rows, r.row())
	}
	if format == subcommand.FormatTable {
		return display.WriteTable(out, header, rows)
	}
	for _, row := range rows {
		if _, err := fmt.Fprintln(out, strings.Join(row, ", ")); err != nil {
			return err
		}
	}
	return nil
}
