package console

import (
	"cmp"
	"fmt"
	"regexp"
	"time"

	"github.com/pebbledash/pebbledash/gateway/operators/checkup"
	"github.com/pebbledash/pebbledash/gateway/operators/v1alpha1"
	"github.com/pebbledash/pebbledash/pkg/bytesize"
	"github.com/pebbledash/pebbledash/storage/member"
)

// finding is one line at the top of the overview.
type finding struct {
	// Level is good, warn or bad.
	Level   string
	Summary string
	Advice  string
}

// A part is a piece of advice text: either a command-line flag, or the words between flags. The text is split this way
// so that the page can prevent line breaks inside a flag.
type part struct {
	Text   string
	IsFlag bool
}

// flagPattern matches a command-line flag.
var flagPattern = regexp.MustCompile(`--[a-z-]+`)

// Parts splits f.Advice into command-line flags and the text between them.
func (f finding) Parts() (all []part) {
	at := 0
	for _, flag := range flagPattern.FindAllStringIndex(f.Advice, -1) {
		all = append(all, part{Text: f.Advice[at:flag[0]]}, part{Text: f.Advice[flag[0]:flag[1]], IsFlag: true})
		at = flag[1]
	}
	return append(all, part{Text: f.Advice[at:]})
}

// findings returns the cluster's health problems, most urgent first, or a single "good" finding if there are none.
func findings(c *checkup.Cluster, isAdmin bool) (all []finding) {
	for _, f := range c.Findings {
		if !isAdmin {
			f = f.Restricted()
		}
		all = append(all, finding{string(f.Level), f.Headline(), f.Advice})
	}
	if len(all) == 0 {
		well := checkup.AllIsWell(c.LastBackup)
		return []finding{{"good", well.Summary, well.Advice}}
	}
	return all
}

const adminOnlyAdvice = checkup.AdminOnlyAdvice

// cell is a cell of a table. Level is its CSS class.
type cell struct {
	Text  string
	Level checkup.Level
}

// conditions returns the cells of the members table, indexed by member and then by column.
func conditions(c *checkup.Cluster) map[string]map[string]cell {
	all := map[string]map[string]cell{}
	for i := range c.Members {
		all[member.FormatID(c.Members[i].ID)] = condition(&c.Members[i])
	}
	return all
}

func condition(m *checkup.Member) map[string]cell {
	cells := map[string]cell{"condition": {m.AbsenceReason, m.Level("")}}
	put := func(topic string, isKnown bool, text func() string) {
		cells[topic] = (cell{"–", m.Level(topic)})
		if isKnown {
			cells[topic] = cell{text(), m.Level(topic)}
		}
	}
	r := m.Report
	ok := m.Report != nil
	if ok {
		cells["condition"] = cell{map[checkup.Level]string{checkup.Good: "healthy", checkup.Warn: "at risk", checkup.Bad: "critical"}[m.Level("")], m.Level("")}
	}
	put(checkup.TopicDisk, ok && r.DiskTotal > 0, func() string {
		return fmt.Sprintf("%s (%s)", bytesize.Binary(int64(r.DiskLeft)), percent(int64(r.DiskLeft), int64(r.DiskTotal)))
	})
	put(checkup.TopicSync, ok && r.SyncP99 > 0, func() string { return fmt.Sprintf("≤ %d ms", r.SyncP99.Round(time.Millisecond).Milliseconds()) })
	put(checkup.TopicCertificate, ok && !r.CertExpiry.IsZero(), func() string { return r.CertExpiry.UTC().Format(time.DateOnly) })
	put(checkup.TopicClock, ok, func() string {
		if m.Level(checkup.TopicClock) == checkup.Good {
			return "in sync"
		}
		return fmt.Sprintf("%+.0f s", m.ClockOffset.Seconds())
	})
	put(checkup.TopicLag, ok, func() string { return count(m.Behind) })
	put("version", ok, func() string { return r.Version })
	return cells
}

// lastBackup returns the text for the overview's backup tile.
func lastBackup(c *checkup.Cluster, now time.Time) string { return c.DescribeBackup(now) }

// lastRehearsal returns the second line of the overview's backup tile.
func lastRehearsal(c *checkup.Cluster, now time.Time) string {
	return cmp.Or(c.DescribeRehearsal(now), "served by a member")
}

func memberName(members []v1alpha1.ClusterMember, id string) string {
	for _, m := range members {
		if m.Name == id && m.Status.MemberName != "" {
			return m.Status.MemberName
		}
	}
	return id
}
