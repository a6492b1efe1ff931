package console

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/gateway"
	"github.com/pebbledash/pebbledash/gateway/historyclient"
	"github.com/pebbledash/pebbledash/gateway/historypb"
	"github.com/pebbledash/pebbledash/gateway/objects"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

const (
	// maxRows limits the rows on a page. maxDescribeBytes limits the values that are compared to build them. A limit of time
	// would make a page depend on the member's load.
	maxRows          = 500
	maxDescribeBytes = 2 << 20
	// maxPairs and maxPairBytes limit the memory for building a page. A pair is the old and new version of a key.
	maxPairs     = 2000
	maxPairBytes = 4 << 20
	// maxChangesRead and maxVersionsRead limit how much is read for one page.
	maxChangesRead  = 10_000
	maxVersionsRead = 10_000
	// firstBatchRevisions is the number of revisions in readByRevision's first batch. Later batches are larger.
	firstBatchRevisions = 64
)

type changesPage struct {
	problem
	scope scope
	// Filter, From and To are the URL's query parameters, as in ?of=deployments/&from=2h&to=1h. An empty Filter selects
	// all objects.
	Filter, From, To string
	// By selects the changes of one user or field manager.
	By string
	// records holds the changes that were read, the newest first.
	records           []*historyclient.Record
	ShowStatusChanges bool
	Changes           []versionRow // the newest first
	// HiddenStatusChanges is the number of changes that are left out of the page because they affect only an object's
	// status.
	HiddenStatusChanges int64
	// NextPageRevision is the revision at which the next, older page starts. It is 0 if there is no next page.
	NextPageRevision int64
	// Incomplete is set if the page may lack some changes, because there were too many to read or to show.
	Incomplete     bool
	Head           *historypb.Head
	Command        string
	RestoreCommand string
	// Gaps holds the gaps that the page's period touches.
	Gaps []*historyclient.Record
}

// maxCommandObjects limits how many objects are named in the page's suggested command.
const maxCommandObjects = 5

// arguments returns the arguments that make "pebbledash history" show the same keys as this page. It returns nil if the
// command cannot express the page's selection.
func (p *changesPage) arguments() (args []string) {
	switch s := p.scope; {
	case p.Filter == "":
		return []string{"--all-namespaces"}
	case s.Namespace != "":
		return []string{"-n", s.Namespace}
	case !strings.HasPrefix(s.Prefix, "/"):
		return nil
	case s.Name == "" && strings.HasSuffix(s.Prefix, "/"):
		return []string{s.Prefix}
	}
	for _, change := range p.Changes {
		args = append(args, change.Key)
	}
	slices.Sort(args)
	if args = slices.Compact(args); len(args) > maxCommandObjects || p.NextPageRevision > 0 || p.Incomplete {
		return nil
	}
	return args
}

// changesBetween builds the page that lists the changes between two times or revisions.
func (c *console) changesBetween(r *http.Request) (string, any, error) {
	q := r.URL.Query()
	p := &changesPage{Filter: strings.TrimSpace(q.Get("of")), From: cmp.Or(q.Get("from"), "5m"), To: q.Get("to"), ShowStatusChanges: q.Get("status") == "yes"}
	p.By = strings.TrimSpace(q.Get("by"))
	err := c.fillChanges(r, p)
	if err != nil {
		err = p.capture(err)
	}
	return "What changed", p, err
}

func (c *console) fillChanges(r *http.Request, p *changesPage) (err error) {
	if p.scope, err = c.scopeOf(r, cmp.Or(p.Filter, c.prefix.Root())); err != nil {
		return err
	}
	req := c.request(p.scope)
	var errs [2]error
	req.From, errs[0] = c.parseStart(p.From)
	req.To, errs[1] = c.momentOf(p.To)
	if err := errors.Join(errs[:]...); err != nil {
		return err
	}
	by := callerOf(r)
	err = c.History(r.Context(), by, req, func(h *historypb.Head) error {
		p.Head = h
		p.Gaps = periodOf(h, req.From, req.To).Gaps()
		// Stop before the versions are read: only the resolved revisions, h.From and h.To, are needed.
		return errStopScan
	}, nil)
	if !errors.Is(err, errStopScan) {
		return err
	}
	req.From = member.Moment{Revision: max(p.Head.From, by.ReadableSince(req.Key, req.End))}
	req.To = member.Moment{Revision: p.Head.To}
	req.ChangedOnly = true
	// There are two ways to find the changes. readByKey visits every selected key, so it suits a single namespace or
	// object. readByRevision visits every change in the period, so it suits large selections.
	isNarrow := p.scope.Namespace != "" || p.scope.Name != ""
	var all pairs
	if !isNarrow {
		all, err = c.readByRevision(r.Context(), req, p)
	}
	if isNarrow || errors.Is(err, mvcc.ErrCompacted) {
		all, err = c.readByKey(r.Context(), by, req, p)
	}
	if isNarrow && err == nil && p.Incomplete {
		if last, lerr := c.readByRevision(r.Context(), req, p); !errors.Is(lerr, mvcc.ErrCompacted) {
			all = last
			err = lerr
			p.Incomplete = false
		}
	}
	if err != nil {
		return err
	}
	if err := c.addRows(r.Context(), p, &all); err != nil {
		return err
	}
	c.foldRows(p)
	if p.Filter != "" && p.scope.Namespace == "" && len(all.all) == 0 && len(p.Gaps) == 0 {
		if ok, err := c.hasVersions(r, p.scope, req.From); !ok && err == nil {
			return cmp.Or(checkHistoryStart(p.Head),
				status.Errorf(codes.NotFound, "object or key %q did not exist at the selected time or at any time since", p.Filter))
		}
	}
	args := p.arguments()
	if args == nil {
		return nil
	}
	// Use revisions rather than times, so that the commands mean the same whenever and wherever they are run.
	bounds := []string{"--from=" + strconv.FormatInt(p.Head.From, 10), "--to=" + strconv.FormatInt(p.Head.To, 10)}
	if p.By != "" {
		bounds = append(bounds, "--by="+p.By)
	}
	p.Command = c.command("changes", slices.Concat(args, bounds)...)
	if p.Head.From > mvcc.FirstRevision && p.Head.From >= p.Head.Since {
		p.RestoreCommand = c.command("apply", append(args, atFlag(p.Head.From))...)
	}
	return nil
}

// pair is a version and its predecessor, if it has one.
type pair struct{ before, after *historypb.Version }

func (p *pair) size() int { return len(p.after.Key) + len(p.before.GetValue()) + len(p.after.Value) }

// pairs is a list of changes. When the list grows too large, its oldest changes are discarded.
type pairs struct {
	all   []pair
	bytes int
	// newestDroppedRev is the revision of the newest discarded change, or 0 if there is none.
	newestDroppedRev int64
}

func (p *pairs) add(change pair) {
	p.all = append(p.all, change)
	if p.bytes += change.size(); len(p.all) >= 2*maxPairs || p.bytes > 2*maxPairBytes {
		p.sortAndTrim()
	}
}

// sortAndTrim sorts the changes, newest first. It discards the oldest to stay within maxPairs and maxPairBytes.
func (p *pairs) sortAndTrim() {
	slices.SortStableFunc(p.all, func(a, b pair) int { return cmp.Compare(b.after.Revision, a.after.Revision) })
	p.bytes = 0
	for i := range p.all {
		if p.bytes += p.all[i].size(); i > 0 && (i == maxPairs || p.bytes > maxPairBytes) {
			p.bytes -= p.all[i].size()
			p.newestDroppedRev = max(p.newestDroppedRev, p.all[i].after.Revision)
			clear(p.all[i:])
			p.all = p.all[:i]
			return
		}
	}
}

// isWanted reports whether the page should show a key. The key must lie in the range returned by p.scope.keys().
func (c *console) isWanted(p *changesPage, key []byte) bool {
	hidesHeartbeats := p.Filter == "" || p.scope.Namespace != ""
	return p.scope.has(c.prefix, key) && (!hidesHeartbeats || !historyclient.IsHeartbeat(c.prefix.Root(), string(key)))
}

// readByRevision reads the page's changes in batches of revisions, newest batch first. It returns mvcc.ErrCompacted if
// the page's period begins before the last compaction.
func (c *console) readByRevision(ctx context.Context, req *member.VersionsRequest, p *changesPage) (all pairs, err error) {
	if req.From.Revision < c.Source.Compacted() {
		return all, mvcc.ErrCompacted
	}
	read := 0
	to := p.Head.To
	for revisions := int64(firstBatchRevisions); to > req.From.Revision && read < maxChangesRead && len(all.all) < maxPairs && all.newestDroppedRev == 0; revisions *= 2 {
		from := max(req.From.Revision+1, to-revisions+1)
		err := c.eachChange(ctx, req.Key, req.End, from, to, func(e *mvccpb.Event) error {
			read++
			if c.isWanted(p, e.Kv.Key) {
				v := versionOf(e.Kv)
				v.Deleted = e.Type == mvccpb.Event_DELETE
				all.add(pair{after: v})
			}
			return nil
		})
		if err != nil {
			return all, err
		}
		to = from - 1
	}
	if to > req.From.Revision {
		p.NextPageRevision = to
	}
	return all, nil
}

// loadPrevious loads the key's previous version into change.before, if the store still has that version. This is needed
// because readByRevision leaves the field nil.
func (c *console) loadPrevious(change *pair) error {
	if change.before != nil || change.after.Version == 1 || change.after.Revision <= c.Source.Compacted() {
		return nil
	}
	kv, err := c.Source.Previous(change.after.Key, change.after.Revision)
	if kv != nil {
		change.before = versionOf(kv)
	}
	if errors.Is(err, mvcc.ErrCompacted) {
		return nil // The previous version has just been compacted.
	}
	return err
}

func versionOf(kv *mvccpb.KeyValue) *historypb.Version {
	return &historypb.Version{
		Key: kv.Key, Revision: kv.ModRevision, CreateRevision: kv.CreateRevision, Version: kv.Version, Lease: kv.Lease, Value: kv.Value,
	}
}

// readByKey reads the changes in a key range from the history. Unlike readByRevision, it also finds compacted changes.
func (c *console) readByKey(ctx context.Context, by gateway.Caller, req *member.VersionsRequest, p *changesPage) (all pairs, err error) {
	var before *historypb.Version
	read := 0
	err = c.History(ctx, by, req, func(*historypb.Head) error { return nil }, func(v *historypb.Version) error {
		if read++; read > maxVersionsRead {
			p.Incomplete = true
			return errStopScan
		}
		change := pair{after: v}
		if before != nil && string(before.Key) == string(v.Key) {
			change.before = before
		}
		before = v
		if v.Revision > req.From.Revision && c.isWanted(p, v.Key) {
			all.add(change)
		}
		return nil
	})
	if errors.Is(err, errStopScan) {
		err = nil
	}
	return all, err
}

// addRows adds the changes to p.records, newest first. It stops after maxDescribeBytes. If a revision does not fit
// completely, addRows leaves it to the next page. Only the page's newest revision can be cut short.
func (c *console) addRows(ctx context.Context, p *changesPage, all *pairs) error {
	all.sortAndTrim()
	describedBytes := 0
	costBytes := 0
	// The page's counts after the last complete revision.
	rows := 0
	hidden := int64(0)
	for i, change := range all.all {
		rev := change.after.Revision
		newestRev := all.all[0].after.Revision
		if i > 0 && rev != all.all[i-1].after.Revision {
			if rev <= all.newestDroppedRev {
				break
			}
			rows = len(p.records)
			hidden = p.HiddenStatusChanges
		}
		if len(p.records) == maxRows || ((describedBytes > maxDescribeBytes || costBytes > maxVersionCostBytes) && rev != newestRev) {
			if rev != newestRev {
				p.records = p.records[:rows]
				p.HiddenStatusChanges = hidden
			}
			p.continueAt(rev, newestRev)
			return nil
		}
		if err := c.loadPrevious(&change); err != nil {
			return err
		}
		describedBytes += change.size()
		costBytes += objects.Cost(change.before.GetValue()) + objects.Cost(change.after.Value)
		describer := historyclient.Describer{Prefix: c.prefix, Excerpt: shorten, IsLimited: true}
		if change.before != nil {
			describer.Describe(change.before)
		}
		if change.after.Time == 0 {
			var err error
			if change.after.Time, err = c.revisionTime(ctx, change.after.Revision); err != nil {
				return err
			}
		}
		describer.Authors = c.authors(ctx)
		record := describer.Describe(change.after)
		if !p.ShowStatusChanges && record.OnlyStatus() {
			p.HiddenStatusChanges++
			continue
		}
		record.Condense()
		p.records = append(p.records, record)
	}
	if all.newestDroppedRev != 0 {
		p.continueAt(all.newestDroppedRev, all.all[0].after.Revision)
	}
	return nil
}

// foldRows turns p.records into the page's rows. It shows an action as one row.
func (c *console) foldRows(p *changesPage) {
	slices.Reverse(p.records)
	all := historyclient.Actions(c.prefix, p.records)
	actions, records := historyclient.Fold(historyclient.FilterBy(p.By, p.records), all)
	for _, r := range slices.Backward(records) {
		row := c.rowOf(p.Head, r)
		if a := actions[r]; a != nil {
			row.ChangeType = historyclient.Deleted
			row.Summary = a.Summary()
			row.UndoCommand = c.command("apply", a.UndoArgs...)
			for _, key := range a.Deleted {
				row.Deleted = append(row.Deleted, versionRow{Key: key, ShortKey: c.shortKey(key)})
			}
		}
		p.Changes = append(p.Changes, row)
	}
}

// continueAt makes the next page of older changes start at nextRev. The caller passes the newest revision on the
// current page as newestRev.
func (p *changesPage) continueAt(nextRev, newestRev int64) {
	p.NextPageRevision = nextRev
	if nextRev == newestRev {
		// A single revision fills the whole page. If the next page started at that revision, it would repeat this page.
		// So skip the revision's remaining changes, and mark this page as incomplete.
		p.NextPageRevision = nextRev - 1
		p.Incomplete = true
	}
}
