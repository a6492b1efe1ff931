package statuscmd

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/display"
	"github.com/pebbledash/pebbledash/gateway/operators/checkup"
	"github.com/pebbledash/pebbledash/pkg/bytesize"
	"github.com/pebbledash/pebbledash/pkg/terminal"
)

const (
	// maxShownPlanes is how many quotas of control planes fit on the screen.
	maxShownPlanes = 5
	// unknown stands in a cell whose value is missing.
	unknown = "-"
)

// A screen prints a verdict in sections. It escapes all texts, because members and users have chosen parts of them.
type screen struct {
	table *display.TableWriter
	*checkup.Verdict
}

func printVerdict(out io.Writer, v *checkup.Verdict) error {
	s := screen{display.NewTableWriter(out), v}
	if len(v.Members) > 0 {
		s.printMembers()
		s.printKnowledge()
		s.printFacts()
	}
	s.printFindings()
	return s.table.Flush()
}

func (s screen) row(cells ...string) {
	escaped := make([]any, len(cells))
	for i, c := range cells {
		escaped[i] = terminal.EscapeLine(c)
	}
	s.table.Row(escaped...)
}

func (s screen) printMembers() {
	s.row("MEMBER", "ID", "RELEASE", "ROLE", "CONDITION", "REVISION", "FREE DISK", "CERTIFICATE EXPIRES")
	for _, m := range s.Members {
		revision := unknown
		disk := unknown
		expiry := unknown
		if m.Absence == "" {
			revision = strconv.FormatInt(m.Revision, 10)
		}
		if m.DiskTotalBytes > 0 {
			disk = fmt.Sprintf("%s (%d%%)", bytesize.Binary(m.DiskLeftBytes), m.DiskLeftBytes*100/m.DiskTotalBytes)
		}
		if !m.CertExpiry.IsZero() {
			expiry = m.CertExpiry.Format(time.DateOnly)
		}
		s.row(m.Name, m.ID, cmp.Or(m.Release, unknown), m.Role, m.Condition(), revision, disk, expiry)
	}
	s.table.Section()
}

// printKnowledge prints each member's own account of the cluster, unless all that answer have a leader and one is ready.
func (s screen) printKnowledge() {
	lacksLeader := func(m checkup.MemberStatus) bool { return m.Absence == "" && m.Leader == "" }
	if !slices.ContainsFunc(s.Members, lacksLeader) && slices.ContainsFunc(s.Members, func(m checkup.MemberStatus) bool { return m.IsReady }) {
		return
	}
	s.row("MEMBER", "ITS LEADER", "TERM", "IT REACHES")
	for _, m := range s.Members {
		if m.Term == 0 {
			continue
		}
		var names []string
		for _, id := range m.Reaches {
			names = append(names, s.NameOf(id))
		}
		slices.Sort(names)
		reaches := cmp.Or(strings.Join(names, ", "), "nobody")
		if m.Reaches == nil {
			reaches = unknown
		}
		s.row(m.Name, cmp.Or(s.NameOf(m.Leader), "none"), strconv.FormatUint(m.Term, 10), reaches)
	}
	s.table.Section()
}

func (s screen) printFacts() {
	s.row("cluster:", s.ClusterID+", as "+s.NameOf(s.AnsweredBy)+" sees it")
	if m := s.Mirror; m != nil {
		s.row("mirror:", fmt.Sprintf("%s, %s behind %s", m.State, display.FormatLag(m.LagSeconds), cmp.Or(m.Source, "its source")))
	}
	s.printQuotas()
	if s.Held != nil {
		var held []string
		for _, h := range s.Held {
			held = append(held, fmt.Sprintf("%s for %.1fs", h.Resource, h.Seconds))
		}
		s.row("held writes:", cmp.Or(strings.Join(held, ", "), "none")+" in the last 5 minutes")
	}
	if s.Backup != nil {
		s.row("last backup:", s.Backup.Summary)
	}
	s.table.Section()
}

// printQuotas prints the quotas of the store, of the groups and of the fullest control planes.
func (s screen) printQuotas() {
	percent := func(q checkup.Quota) int64 { return q.Bytes * 100 / max(q.QuotaBytes, 1) }
	printQuota := func(q checkup.Quota) {
		size := fmt.Sprintf("%s of %s (%d%%)", bytesize.Binary(q.Bytes), bytesize.Binary(q.QuotaBytes), percent(q))
		if q.QuotaBytes == 0 {
			size = bytesize.Binary(q.Bytes)
		}
		s.row(strings.TrimSpace(q.Kind+" "+q.Name)+":", size)
	}
	var planes []checkup.Quota
	for _, q := range s.Quotas {
		if q.Kind == checkup.KindPlane {
			planes = append(planes, q)
		} else {
			printQuota(q)
		}
	}
	slices.SortStableFunc(planes, func(a, b checkup.Quota) int { return cmp.Compare(percent(b), percent(a)) })
	for _, q := range planes[:min(len(planes), maxShownPlanes)] {
		printQuota(q)
	}
	if more := len(planes) - maxShownPlanes; more > 0 {
		s.row("other control planes:", fmt.Sprintf("%d; see -w json", more))
	}
}

func (s screen) printFindings() {
	for _, f := range s.Findings {
		label := "warning: "
		if f.Level == checkup.Bad {
			label = "urgent:  "
		}
		s.row(label + f.Headline())
		s.row("         " + f.Advice)
	}
	for _, note := range s.Notes {
		s.row("note:    " + note)
	}
	if len(s.Members) == 0 {
		return
	}
	if len(s.Findings)+len(s.Notes) > 0 {
		s.table.Section()
	}
	s.row(s.conclusion())
}

func (s screen) conclusion() string {
	if !s.IsReady && s.Mirror != nil {
		return "Not ready: " + strings.Join(s.WaitsFor, "; ") + "."
	}
	if !s.IsReady {
		return "Not ready, so stop no member: " + strings.Join(s.WaitsFor, "; ") + "."
	}
	text := "Every member is ready."
	if !s.NeedsAttention && !s.IsBasic && s.Backup != nil {
		text = checkup.AllIsWell(s.Backup.Last).Summary
	}
	switch {
	case s.Mirror != nil:
		return text
	case s.MayStopOne:
		return text + " Any one member may be stopped."
	}
	return text + " With fewer than three members, stopping one stops the cluster."
}
