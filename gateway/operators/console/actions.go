package console

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/pebbledash/pebbledash/gateway"
	"github.com/pebbledash/pebbledash/gateway/historyclient"
	"github.com/pebbledash/pebbledash/gateway/historypb"
	"github.com/pebbledash/pebbledash/gateway/objects"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/route"
)

// An action can have more changes than a page. So the History page looks for the actions first, in the whole period. Their
// changes then take no room on the page, and a read of its own counts the objects of each.

// maxCountedVersions limits the versions that one page reads to find its actions, and again to count their objects.
const maxCountedVersions = 50_000

// action is a [historyclient.Action] whose objects are counted separately, by eachDeleted.
type action struct {
	*historyclient.Action
	// endRev is the revision at which the deletion ended, or else the end of the period.
	endRev int64
}

// actions holds actions by the key of their namespace or definition.
type actions map[string][]*action

// of returns the action to which a change belongs, or nil.
func (all actions) of(prefix route.Prefix, key []byte, rev int64) *action {
	if len(all) == 0 {
		return nil
	}
	for _, cause := range historyclient.CauseKeys(prefix, string(key)) {
		for _, a := range all[cause] {
			isRequest := rev == a.Request.Revision && cause == string(key)
			if isRequest || (a.Request.Revision < rev && rev <= a.endRev) {
				return a
			}
		}
	}
	return nil
}

// findActions sets p.actions to the selected actions that begin in the period of req. If there are too many, it takes the
// newest, and returns the revision at which the next page must start. Otherwise it returns 0.
func (c *console) findActions(ctx context.Context, by gateway.Caller, req *member.VersionsRequest, p *changesPage) (olderRev int64, err error) {
	var marks pairs
	ends := map[string][]int64{}
	for _, folder := range historyclient.CauseFolders(c.prefix) {
		if err := c.readMarks(ctx, by, req, p, folder, &marks, ends); err != nil {
			return 0, err
		}
	}
	marks.sortAndTrim()
	olderRev = marks.newestDroppedRev
	p.actions = actions{}
	costBytes := 0
	for i, mark := range marks.all {
		if i == maxRows || costBytes > maxVersionCostBytes {
			olderRev = mark.after.Revision
			break
		}
		costBytes += mark.cost()
		r, err := c.describe(ctx, mark)
		if err != nil {
			return 0, err
		}
		found := historyclient.Actions(c.prefix, []*historyclient.Record{r.Record})
		if len(found) == 0 || (p.By != "" && !r.IsBy(p.By)) {
			continue
		}
		a := &action{found[0], p.Head.To}
		if i, _ := slices.BinarySearch(ends[r.Key], r.Revision); i < len(ends[r.Key]) {
			a.endRev = ends[r.Key][i]
			a.IsFinished = true
		}
		p.actions[r.Key] = append(p.actions[r.Key], a)
	}
	return max(0, min(olderRev, req.To.Revision-1)), nil // The next page must differ from this one.
}

// readMarks adds the changes that may have marked an object in a folder for deletion. It also adds the revisions of these
// objects' deletions to ends, by key.
func (c *console) readMarks(
	ctx context.Context, by gateway.Caller, req *member.VersionsRequest, p *changesPage, folder string, marks *pairs, ends map[string][]int64,
) error {
	s := p.scope
	if strings.HasPrefix(folder, s.Prefix) {
		s.Prefix = folder
	} else if !strings.HasPrefix(s.Prefix, folder) {
		return nil
	}
	read := &member.VersionsRequest{From: req.From, To: member.Moment{Revision: p.Head.To}, ChangedOnly: true}
	read.Key, read.End = s.keys()
	read.Visible = func(key []byte) (bool, error) { return s.has(c.prefix, key), nil }
	var before *historypb.Version
	isMarked := false
	numRead := 0
	err := c.History(ctx, by, read, func(*historypb.Head) error { return nil }, func(v *historypb.Version) error {
		numRead++
		switch {
		case string(v.Key) != string(before.GetKey()):
			if numRead > maxCountedVersions {
				return errStopScan // The remaining actions get a row for each change.
			}
			isMarked = false
		case v.Deleted && isMarked:
			ends[string(v.Key)] = append(ends[string(v.Key)], v.Revision)
			isMarked = false
		case !isMarked && v.Revision <= req.To.Revision && objects.HasDeletionTimestamp(v.Value):
			marks.add(pair{before, v})
			isMarked = true
		}
		before = v
		return nil
	})
	if errors.Is(err, errStopScan) {
		return nil
	}
	return err
}

// addActionRows adds a row for each action that has changes in the page's revisions.
func (c *console) addActionRows(ctx context.Context, by gateway.Caller, p *changesPage) error {
	var shown []*action
	for _, all := range p.actions {
		for _, a := range all {
			if a.endRev > p.NextPageRevision {
				shown = append(shown, a)
			}
		}
	}
	slices.SortFunc(shown, func(a, b *action) int {
		return cmp.Or(cmp.Compare(b.Request.Revision, a.Request.Revision), cmp.Compare(a.Request.Key, b.Request.Key))
	})
	versionsLeft := maxCountedVersions
	keyBytes := 0
	for _, a := range shown {
		row := c.rowOf(p.Head, a.Request)
		err := c.eachDeleted(ctx, by, p, a, &versionsLeft, func(key []byte) {
			if keyBytes += len(key); keyBytes <= maxKeyBytes {
				row.Deleted = append(row.Deleted, versionRow{Key: string(key), ShortKey: c.shortKey(string(key))})
			} else {
				row.NumUnlisted++
			}
		})
		if err != nil && !errors.Is(err, errStopScan) {
			return err
		}
		row.ChangeType = historyclient.Deleted
		row.Summary = a.SummaryWith(len(row.Deleted) + int(row.NumUnlisted))
		if err != nil {
			row.Summary += " (the count is incomplete)"
		}
		row.UndoCommand = c.command("apply", a.UndoArgs...)
		p.Changes = append(p.Changes, row)
	}
	slices.SortStableFunc(p.Changes, func(a, b versionRow) int { return cmp.Compare(b.Revision, a.Revision) })
	return nil
}

// eachDeleted calls fn for each selected object that an action has deleted. It returns errStopScan when no versions are left.
func (c *console) eachDeleted(ctx context.Context, by gateway.Caller, p *changesPage, a *action, versionsLeft *int, fn func(key []byte)) error {
	if !strings.HasPrefix(c.prefix.Root(), p.scope.Prefix) {
		return nil // The scope lies in the folder of the namespaces or the definitions.
	}
	name := a.Request.Key[len(folderOf(a.Request.Key)):]
	s := scope{Prefix: c.prefix.Root(), Namespace: name}
	if folderOf(a.Request.Key) != historyclient.CauseFolders(c.prefix)[0] {
		s = scope{Prefix: cmp.Or(c.keysOf(name), c.prefix.Root())}
	}
	req := c.request(s)
	req.From = member.Moment{Revision: a.Request.Revision}
	req.To = member.Moment{Revision: a.endRev}
	req.ChangedOnly = true
	req.Visible = func(key []byte) (bool, error) { return string(key) != a.Request.Key && c.isWanted(p, key), nil }
	return c.History(ctx, by, req, func(*historypb.Head) error { return nil }, func(v *historypb.Version) error {
		if *versionsLeft--; *versionsLeft < 0 {
			return errStopScan
		}
		if v.Deleted && p.actions.of(c.prefix, v.Key, v.Revision) == a {
			fn(v.Key)
		}
		return nil
	})
}
