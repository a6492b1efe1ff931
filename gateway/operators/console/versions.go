package console

import (
	"net/http"
	"slices"
	"strings"

	"github.com/pebbledash/pebbledash/gateway/historyclient"
	"github.com/pebbledash/pebbledash/gateway/historypb"
	"github.com/pebbledash/pebbledash/gateway/objects"
	"github.com/pebbledash/pebbledash/storage/member"
)

const (
	// maxVersions limits how many versions of a key one page shows. maxVersionBytes roughly limits their total size.
	maxVersions     = 100
	maxVersionBytes = 16 << 20
	// maxVersionCostBytes limits the sum of their objects.Cost, and so the time that the page holds its turn.
	maxVersionCostBytes = 3 * objects.MaxCostBytes
)

// versionRow describes a version for display on a page.
type versionRow struct {
	Revision, Millis             int64
	Key, ChangeType, By, Summary string
	Agent, AuditID               string
	// Before and After are the revisions that the row's link compares.
	Before, After int64
	// OnlyStatus is set if nothing but the status has changed.
	OnlyStatus bool
	// Folded is the number of status changes that the row stands for, if foldStatusChanges has made it.
	Folded int64
	// ShortKey is the key without kube-apiserver's prefix.
	ShortKey string
	// X is the position on the timeline, from 0 to 1000.
	X int64
	// Deleted and UndoCommand are set if the row stands for a historyclient.Action. NumUnlisted counts the objects that
	// Deleted lacks.
	Deleted     []versionRow
	NumUnlisted int64
	UndoCommand string
}

func (c *console) rowOf(h *historypb.Head, r *historyclient.Record) versionRow {
	before, after := revisionsAround(h, r.Revision)
	return versionRow{
		ShortKey: c.shortKey(r.Key), Revision: r.Revision, Millis: r.Millis, Key: r.Key, ChangeType: r.ChangeType, OnlyStatus: r.OnlyStatus(),
		By: strings.NewReplacer(",", ", ", "(", " (").Replace(r.Byline()), Summary: r.Summary(),
		Agent: historyclient.UserAgents(r.Authors), AuditID: historyclient.AuditIDs(r.Authors), Before: before, After: after,
	}
}

type versionsPage struct {
	Key              string
	Folder           string
	Versions         []versionRow // newest first
	NextPageRevision int64        // the revision at which the next, older page starts
	Head             *historypb.Head
	Command          string
	// Gaps holds the gaps in the period that the page covers.
	Gaps []*historyclient.Record
	// To is the URL's query parameter.
	To                string
	ShowStatusChanges bool
	// HasFolded is set if a row stands for several versions.
	HasFolded bool
}

// versions builds the page that lists the versions of a key.
func (c *console) versions(r *http.Request) (string, any, error) {
	q := r.URL.Query()
	key := []byte(q.Get("key"))
	to, err := c.momentOf(q.Get("to"))
	if err != nil {
		return "", nil, err
	}
	p := versionsPage{Key: string(key), Folder: folderOf(string(key)), Command: c.commandFor(string(key), "versions")}
	p.To = q.Get("to")
	p.ShowStatusChanges = q.Get("status") == "yes"
	var last []*historypb.Version
	bytes := 0
	truncated := false
	err = c.History(r.Context(), callerOf(r), &member.VersionsRequest{Key: key, To: to},
		func(h *historypb.Head) error { p.Head = h; return nil },
		func(v *historypb.Version) error {
			last = append(last, v)
			bytes += len(v.Key) + len(v.Value)
			// Keep one extra version, so that the oldest version on the page can be compared with its predecessor.
			for len(last) > maxVersions+1 || (bytes > maxVersionBytes && len(last) > 2) {
				bytes -= len(last[0].Key) + len(last[0].Value)
				last = slices.Delete(last, 0, 1)
				truncated = true
			}
			return nil
		})
	if err != nil {
		return "", nil, err
	}
	if n := numAffordable(last); n < len(last) {
		last = last[len(last)-n:]
		truncated = true
	}
	describer := historyclient.Describer{Prefix: c.prefix, Excerpt: shorten, Authors: c.authors(r.Context()), IsLimited: true}
	for i, v := range last {
		if t := c.rowOf(p.Head, describer.Describe(v)); i > 0 || !truncated {
			p.Versions = append(p.Versions, t)
		}
	}
	if truncated {
		p.NextPageRevision = last[0].Revision
		p.Head.From = p.NextPageRevision
	}
	p.Gaps = periodOf(p.Head, member.Moment{}, to).Gaps()
	if !p.ShowStatusChanges {
		rows := foldStatusChanges(p.Versions)
		p.HasFolded = len(rows) < len(p.Versions)
		p.Versions = rows
	}
	placeOnTimeline(p.Versions)
	slices.Reverse(p.Versions)
	return "History of " + c.shortKey(p.Key), p, nil
}

// numAffordable returns how many of the newest versions fit into maxVersionCostBytes.
func numAffordable(all []*historypb.Version) (n int) {
	costBytes := 0
	for _, v := range slices.Backward(all) {
		if costBytes += min(objects.Cost(v.Value), objects.MaxCostBytes); costBytes > maxVersionCostBytes {
			break
		}
		n++
	}
	return n
}

// foldStatusChanges turns each run of status-only changes into one row, whose link compares the run's two ends.
// REQUIRES: the oldest version comes first.
func foldStatusChanges(all []versionRow) (rows []versionRow) {
	for _, row := range all {
		if n := len(rows); n > 0 && row.OnlyStatus && rows[n-1].OnlyStatus {
			row.Before = rows[n-1].Before
			row.Folded = max(rows[n-1].Folded, 1) + 1
			row.Summary = "only the status, " + count(row.Folded) + " times"
			rows = rows[:n-1]
		}
		rows = append(rows, row)
	}
	return rows
}

// placeOnTimeline sets each row's X position on the timeline.
func placeOnTimeline(all []versionRow) {
	if len(all) == 0 {
		return
	}
	first := all[0].Millis
	last := all[len(all)-1].Millis
	for i := range all {
		all[i].X = int64(i+1) * 1000 / int64(len(all)+1) // Even spacing is the fallback if all times are equal or unknown.
		if last > first && first > 0 {
			all[i].X = max(0, all[i].Millis-first) * 1000 / (last - first)
		}
	}
}
