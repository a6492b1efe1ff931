package cli

import (
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/display"
	"github.com/pebbledash/pebbledash/gateway/migrate"
	"github.com/pebbledash/pebbledash/gateway/migrationpb"
	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/member"
)

func printLosses(out io.Writer, st *migrationpb.StandbyStatus) error {
	st.Advice = ""
	if err := printMirrorStatus(out, st); err != nil {
		return err
	}
	text := fmt.Sprintf("\nlost: anything that the source has stored after revision %d", st.Revision)
	if missed := st.SourceRevision - st.Revision; missed > 0 {
		text += fmt.Sprintf(", which is at least %d revisions", missed)
	}
	if st.InStepUnixMs != 0 {
		text += "\nkept: everything up to " + formatMoment(st.InStepUnixMs)
	}
	if st.Users.GetOutdated() || st.Users.GetUnconfirmed() {
		text += "\nlost: the source's last changes of users or passwords; the earlier ones will work again, so repeat those changes"
	}
	if len(st.EarlierCopies) > 0 {
		text += "\nnote: the mirror was reset or damaged before; an earlier copy may be the one that you want to promote"
	}
	_, err := fmt.Fprintln(out, text)
	return err
}

// FormatLag returns how far a mirror is behind, such as "0.2s" or "5m3s".
func FormatLag(st *migrationpb.StandbyStatus) string { return display.FormatLag(st.LagSeconds) }

func formatMoment(unixMillis int64) string {
	at := time.UnixMilli(unixMillis)
	return fmt.Sprintf("%s (%v ago)", at.Format("2006-01-02 15:04:05 MST"), clock.Real{}.Since(at).Round(time.Second))
}

func describeComparison(c *migrationpb.Comparison) string {
	if c.Hash != c.SourceHash {
		return fmt.Sprintf("differs from the source at revision %d: its hash is %d, and the source's is %d", c.Revision, c.Hash, c.SourceHash)
	}
	return fmt.Sprintf("equals the source at revision %d: both have the hash %d", c.Revision, c.Hash)
}

// describeUsers says how a mirror's users differ from its source's, if they do.
func describeUsers(u *migrationpb.Users) string {
	switch {
	case u.GetOutdated():
		return "out of date, so nobody is admitted"
	case u.GetUnconfirmed():
		return "passwords are refused until a snapshot has confirmed them"
	}
	return ""
}

func printMirrorStatus(out io.Writer, st *migrationpb.StandbyStatus) error {
	var text strings.Builder
	line := func(label, format string, args ...any) {
		fmt.Fprintf(&text, "%-13s %s\n", label+":", display.Printable(fmt.Appendf(nil, format, args...)))
	}
	line("state", "%s", migrate.StateName(st.State))
	if id := st.Source.GetClusterId(); id != 0 {
		line("source", "%s (cluster %s)", st.Source.Name, member.FormatID(id))
	}
	if st.State != migrationpb.StandbyStatus_PROMOTED {
		line("revision", "%d; the source was last seen at %d", st.Revision, st.SourceRevision)
		line("behind", "%s", FormatLag(st))
	}
	if st.LastChangeUnixMs != 0 {
		line("last change", "%s", formatMoment(st.LastChangeUnixMs))
	}
	if st.Problem != "" {
		line("problem", "%s", st.Problem)
	}
	if st.Advice != "" {
		line("what to do", "%s", st.Advice)
	}
	if users := describeUsers(st.Users); users != "" {
		line("users", "%s", users)
	}
	if c := st.Comparison; c != nil {
		line("comparison", "%s; %s", describeComparison(c), formatMoment(c.TimeUnixMs))
	}
	for _, g := range st.Gaps {
		line("gap", "between revisions %d and %d, found %s", g.From, g.To, formatMoment(g.TimeUnixMs))
	}
	for _, path := range st.EarlierCopies {
		line("earlier copy", "%s", path)
	}
	for _, who := range st.Admits {
		line("admits", "%s", who)
	}
	_, err := io.WriteString(out, text.String())
	return err
}

// mirrorJSON is the output of "mirror status -w json".
type mirrorJSON struct {
	State           string          `json:"state"`
	Source          string          `json:"source,omitempty"`
	SourceClusterID string          `json:"sourceClusterID,omitempty"`
	Revision        int64           `json:"revision,omitempty"`
	SourceRevision  int64           `json:"sourceRevision,omitempty"`
	LagSeconds      float64         `json:"lagSeconds"`
	LastChange      time.Time       `json:"lastChange,omitzero"`
	LastInStep      time.Time       `json:"lastInStep,omitzero"`
	Problem         string          `json:"problem,omitempty"`
	Advice          string          `json:"advice,omitempty"`
	Users           string          `json:"users,omitempty"`
	SourceAlarms    []string        `json:"sourceAlarms,omitempty"`
	SourceReturned  bool            `json:"sourceReturned,omitempty"`
	Gaps            []gapJSON       `json:"gaps,omitempty"`
	EarlierCopies   []string        `json:"earlierCopies,omitempty"`
	Comparison      *comparisonJSON `json:"comparison,omitempty"`
	Admits          []string        `json:"admits,omitempty"`
}

type gapJSON struct {
	From int64     `json:"from"`
	To   int64     `json:"to"`
	Time time.Time `json:"time"`
}

type comparisonJSON struct {
	Time       time.Time `json:"time"`
	Revision   int64     `json:"revision"`
	Hash       uint32    `json:"hash"`
	SourceHash uint32    `json:"sourceHash"`
	Equal      bool      `json:"equal"`
}

func mirrorJSONOf(st *migrationpb.StandbyStatus) mirrorJSON {
	timeOf := func(unixMillis int64) time.Time {
		if unixMillis == 0 {
			return time.Time{}
		}
		return time.UnixMilli(unixMillis).UTC()
	}
	j := mirrorJSON{
		State: migrate.StateName(st.State), Source: st.Source.GetName(), Revision: st.Revision, SourceRevision: st.SourceRevision,
		LagSeconds: st.LagSeconds, LastChange: timeOf(st.LastChangeUnixMs), LastInStep: timeOf(st.InStepUnixMs),
		Problem: st.Problem, Advice: st.Advice, Users: describeUsers(st.Users), SourceAlarms: st.SourceAlarms,
		SourceReturned: st.SourceReturned, EarlierCopies: st.EarlierCopies, Admits: st.Admits,
	}
	if id := st.Source.GetClusterId(); id != 0 {
		j.SourceClusterID = member.FormatID(id)
	}
	for _, g := range st.Gaps {
		j.Gaps = append(j.Gaps, gapJSON{g.From, g.To, timeOf(g.TimeUnixMs)})
	}
	if c := st.Comparison; c != nil {
		j.Comparison = &comparisonJSON{timeOf(c.TimeUnixMs), c.Revision, c.Hash, c.SourceHash, c.Hash == c.SourceHash}
	}
	return j
}
