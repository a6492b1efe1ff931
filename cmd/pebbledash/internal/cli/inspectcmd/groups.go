package inspectcmd

import (
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/display"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/subcommand"
	"github.com/pebbledash/pebbledash/pkg/bytesize"
	"github.com/pebbledash/pebbledash/storage/inspect"
	"github.com/pebbledash/pebbledash/storage/member"
)

// NewGroups returns the "groups" command.
func NewGroups() *cobra.Command {
	return NewDataDirCommand("groups", "Show which member a data directory belongs to, and the state of its raft groups",
		[]string{"DATA_DIR"}, []string{subcommand.FormatTable, subcommand.FormatJSON},
		func(cmd *cobra.Command, dir *inspect.Dir, out io.Writer, format string, _ []string) error {
			r, err := newGroupsReport(dir)
			if err == nil {
				err = NoteUnapplied(cmd.ErrOrStderr(), dir)
			}
			if err != nil {
				return err
			}
			if format == subcommand.FormatJSON {
				enc := json.NewEncoder(out)
				enc.SetIndent("", "  ")
				return enc.Encode(r)
			}
			return r.table(out)
		})
}

// GroupsReport is the output of the "groups" subcommand. Programs read its JSON, so do not rename or remove fields.
type GroupsReport struct {
	ClusterID string         `json:"cluster_id"`
	MemberID  string         `json:"member_id"`
	Name      string         `json:"name"`
	CreatedBy string         `json:"created_by"`
	Routes    string         `json:"routes"`
	Members   []MemberReport `json:"members"`
	Removed   []string       `json:"removed"`
	Groups    []groupReport  `json:"groups"`
}

// MemberReport describes a member in a [GroupsReport].
type MemberReport struct {
	ID         string   `json:"id"`
	Name       string   `json:"name"`
	PeerURLs   []string `json:"peer_urls"`
	ClientURLs []string `json:"client_urls"`
}

type groupReport struct {
	ID           uint16         `json:"id"`
	Name         string         `json:"name"`
	AppliedIndex uint64         `json:"applied_index"`
	AppliedTerm  uint64         `json:"applied_term"`
	Epoch        uint64         `json:"epoch"`
	FirstIndex   uint64         `json:"first_index"`
	LastIndex    uint64         `json:"last_index"`
	LastTerm     uint64         `json:"last_term"`
	Term         uint64         `json:"term"`
	Commit       uint64         `json:"commit"`
	Revision     int64          `json:"revision"`
	Compacted    int64          `json:"compacted"`
	Bytes        int64          `json:"bytes"`
	DiskBytes    uint64         `json:"disk_bytes"`
	Voters       []string       `json:"voters"`
	Learners     []string       `json:"learners"`
	Records      []RecordReport `json:"records"`
}

// RecordReport describes a table of records in a [GroupsReport].
type RecordReport struct {
	Table   string `json:"table"`
	Version int64  `json:"version"`
	Records int64  `json:"records"`
}

func newGroupsReport(dir *inspect.Dir) (*GroupsReport, error) {
	id := dir.Identity()
	r := &GroupsReport{
		ClusterID: member.FormatID(id.ClusterID), MemberID: member.FormatID(id.MemberID),
		Name: id.Name, CreatedBy: dir.CreatedBy(), Routes: id.Routes,
		Members: []MemberReport{},
	}
	members, removed, err := dir.Members()
	if err != nil {
		return nil, err
	}
	r.Removed = formatIDs(removed)
	for _, m := range members {
		r.Members = append(r.Members, MemberReport{member.FormatID(m.ID), m.Name, m.PeerURLs, m.ClientURLs})
	}
	groups, err := dir.Groups()
	if err != nil {
		return nil, err
	}
	for _, g := range groups {
		row := groupReport{
			ID: uint16(g.ID), Name: g.Name, AppliedIndex: g.Applied.Index, AppliedTerm: g.Applied.Term,
			Epoch: g.Applied.Epoch, FirstIndex: g.First, LastIndex: g.Last, LastTerm: g.LastTerm, Term: g.Term, Commit: g.Commit,
			Revision: g.Revision, Compacted: g.Compacted, Bytes: g.Bytes, DiskBytes: g.Disk,
			Voters: formatIDs(g.Replicas.Voters), Learners: formatIDs(g.Replicas.Learners), Records: []RecordReport{},
		}
		for _, t := range g.Records {
			row.Records = append(row.Records, RecordReport{t.Name, t.Version, t.Records})
		}
		r.Groups = append(r.Groups, row)
	}
	return r, nil
}

func formatIDs(ids []uint64) []string {
	out := []string{}
	for _, id := range ids {
		out = append(out, member.FormatID(id))
	}
	return out
}

func (r *GroupsReport) table(out io.Writer) error {
	w := display.NewTableWriter(out)
	w.Row("cluster", r.ClusterID)
	w.Row("member", r.MemberID)
	w.Row("name", r.Name)
	w.Row("made by version", r.CreatedBy)
	for i, line := range strings.Split(strings.TrimSpace(r.Routes), "\n") {
		w.Row([]string{"routes", ""}[min(i, 1)], line)
	}
	for _, m := range r.Members {
		w.Row("member "+m.ID, m.Name, strings.Join(m.PeerURLs, ","), strings.Join(m.ClientURLs, ","))
	}
	for _, id := range r.Removed {
		w.Row("member "+id, "removed")
	}
	w.Section()
	w.Row("GROUP", "APPLIED", "TERM", "EPOCH", "LOG", "REVISION", "COMPACTED", "BYTES", "ON DISK", "VOTERS", "LEARNERS", "LAST TERM")
	for _, g := range r.Groups {
		w.Row(g.Name, g.AppliedIndex, g.AppliedTerm, g.Epoch, fmt.Sprintf("%d-%d", g.FirstIndex, g.LastIndex), g.Revision,
			g.Compacted, bytesize.Etcd(g.Bytes), bytesize.Etcd(int64(g.DiskBytes)), orNone(g.Voters), orNone(g.Learners), g.LastTerm)
	}
	first := true
	for _, g := range r.Groups {
		for _, t := range g.Records {
			if first {
				w.Section()
				w.Row("GROUP", "RECORDS OF", "VERSION", "ROWS")
				first = false
			}
			w.Row(g.Name, t.Table, t.Version, t.Records)
		}
	}
	return w.Flush()
}

func orNone(ids []string) string { return cmp.Or(strings.Join(ids, ","), "-") }
