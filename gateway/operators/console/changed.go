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
	// all keys.
	Filter, From, To string
	// UpTo is the revision at which the page starts. It is 0 on the period's first page.
	UpTo     int64
	Readable []link
	// By selects the changes of one user or field manager.
	By string
	// records holds the selected changes, the newest first. It lacks those that belong to actions.
	records           []record
	actions           actions
	ShowStatusChanges bool
	ShowControllers   bool
	Changes           []versionRow // the newest first
	// Controllers holds the busiest of the controllers whose changes are left out. HiddenControllerChanges counts all those
	// changes.
	Controllers             []controller
	HiddenControllerChanges int64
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
	// CommandPrefix is the prefix of the keys that the commands cover. It is set only if the page has other keys too.
	CommandPrefix string
	// Gaps holds the gaps that the page's period touches.
	Gaps []*historyclient.Record
}

// Within returns the prefix of the page's keys, if the form does not show it.
func (p *changesPage) Within() string {
	if p.Filter != "" {
		return ""
	}
	return p.scope.Prefix
}

// record is a change that has been described.
type record struct {
	*historyclient.Record
	// isByController and controller are the results of [historyclient.Record.Controller].
	isByController bool
	controller     string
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
	if args = slices.Compact(args); len(args) > maxCommandObjects || p.NextPageRevision > 0 || p.UpTo > 0 || p.Incomplete || p.HiddenControllerChanges > 0 {
		return nil
	}
	return args
}

// changesBetween builds the page that lists the changes between two times or revisions.
func (c *console) changesBetween(r *http.Request) (string, any, error) {
	q := r.URL.Query()
	p := &changesPage{Filter: strings.TrimSpace(q.Get("of")), From: cmp.Or(q.Get("from"), "5m"), To: q.Get("to"), ShowStatusChanges: q.Get("status") == "yes"}
	p.By = strings.TrimSpace(q.Get("by"))
	p.ShowControllers = q.Get("controllers") == "yes"
	p.UpTo, _ = strconv.ParseInt(q.Get("upto"), 10, 64) // Only the page's own link sets it.
	p.Readable = readableLinks(r, "changed", "of")
	err := c.fillChanges(r, p)
	if err != nil {
		err = p.capture(err)
	}
	return "What changed", p, err
}

func (c *console) fillChanges(r *http.Request, p *changesPage) (err error) {
	isTyped := p.Filter != ""
	if !isTyped {
		p.scope, p.Filter = c.defaultScope(r)
	} else if p.scope, err = c.scopeOf(r, p.Filter); err != nil {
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
	if p.UpTo > 0 {
		req.To.Revision = min(max(p.UpTo, req.From.Revision), p.Head.To)
	}
	req.ChangedOnly = true
	if err := c.readPage(r.Context(), by, req, p); err != nil {
		return err
	}
	if isTyped && p.scope.Namespace == "" && len(p.records)+len(p.Changes)+len(p.Gaps) == 0 {
		if ok, err := c.hasVersions(r, p.scope, req.From); !ok && err == nil {
			return cmp.Or(checkHistoryStart(p.Head),
				status.Errorf(codes.NotFound, "object or key %q did not exist at the selected time or at any time since", p.Filter))
		}
	}
	c.addCommands(p)
	return nil
}

// readPage adds the rows of the newest changes that req selects. It may shorten the period of req.
func (c *console) readPage(ctx context.Context, by gateway.Caller, req *member.VersionsRequest, p *changesPage) error {
	olderRev, err := c.findActions(ctx, by, req, p)
	if err != nil {
		return err
	}
	req.From.Revision = max(req.From.Revision, olderRev)
	// There are two ways to find the changes. readByKey visits every selected key, so it suits a single namespace or
	// object. readByRevision visits every change in the period, so it suits large selections.
	isNarrow := p.scope.Namespace != "" || p.scope.Name != ""
	var all pairs
	if !isNarrow {
		all, err = c.readByRevision(ctx, req, p)
	}
	if isNarrow || errors.Is(err, mvcc.ErrCompacted) {
		all, err = c.readByKey(ctx, by, req, p)
	}
	if isNarrow && err == nil && p.Incomplete {
		if last, lerr := c.readByRevision(ctx, req, p); !errors.Is(lerr, mvcc.ErrCompacted) {
			all = last
			err = lerr
			p.Incomplete = false
		}
	}
	if err != nil {
		return err
	}
	if err := c.addRows(ctx, p, &all); err != nil {
		return err
	}
	p.NextPageRevision = max(p.NextPageRevision, olderRev)
	c.foldRows(p)
	return c.addActionRows(ctx, by, p)
}

// addCommands suggests the commands that list and undo the page's changes.
func (c *console) addCommands(p *changesPage) {
	args := p.arguments()
	if args == nil {
		return
	}
	if p.Filter == "" && slices.ContainsFunc(p.Changes, func(row versionRow) bool { return !strings.HasPrefix(row.Key, c.prefix.Root()) }) {
		p.CommandPrefix = c.prefix.Root()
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
}

// pair is a version and its predecessor, if it has one.
type pair struct{ before, after *historypb.Version }

func (p *pair) size() int { return len(p.after.Key) + len(p.before.GetValue()) + len(p.after.Value) }

func (p *pair) cost() int { return objects.Cost(p.before.GetValue()) + objects.Cost(p.after.Value) }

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
	return p.scope.has(c.prefix, key) && (!hidesHeartbeats || !c.isHeartbeat(string(key)))
}

// readByRevision reads the page's changes in batches of revisions, newest batch first. It returns mvcc.ErrCompacted if
// the page's period begins before the last compaction.
func (c *console) readByRevision(ctx context.Context, req *member.VersionsRequest, p *changesPage) (all pairs, err error) {
	if req.From.Revision < c.Source.Compacted() {
		return all, mvcc.ErrCompacted
	}
	read := 0
	to := req.To.Revision
	for revisions := int64(firstBatchRevisions); to > req.From.Revision && read < maxChangesRead && len(all.all) < maxPairs && all.newestDroppedRev == 0; revisions *= 2 {
		from := max(req.From.Revision+1, to-revisions+1)
		err := c.eachChange(ctx, req.Key, req.End, from, to, func(e *mvccpb.Event) error {
			read++
			if c.isWanted(p, e.Kv.Key) && p.actions.of(c.prefix, e.Kv.Key, e.Kv.ModRevision) == nil {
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
		if v.Revision > req.From.Revision && c.isWanted(p, v.Key) && p.actions.of(c.prefix, v.Key, v.Revision) == nil {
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
	rows := 0
	// numComplete is the length of p.records after the last complete revision.
	numComplete := 0
	for i, change := range all.all {
		rev := change.after.Revision
		newestRev := all.all[0].after.Revision
		if i > 0 && rev != all.all[i-1].after.Revision {
			if rev <= all.newestDroppedRev {
				break
			}
			numComplete = len(p.records)
		}
		if rows == maxRows || ((describedBytes > maxDescribeBytes || costBytes > maxVersionCostBytes) && rev != newestRev) {
			if rev != newestRev {
				p.records = p.records[:numComplete]
			}
			p.continueAt(rev, newestRev)
			return nil
		}
		if err := c.loadPrevious(&change); err != nil {
			return err
		}
		describedBytes += change.size()
		costBytes += change.cost()
		r, err := c.describe(ctx, change)
		if err != nil {
			return err
		}
		if p.By != "" && !r.IsBy(p.By) {
			continue
		}
		p.records = append(p.records, r)
		if !p.hidesStatus(r) && !p.mayHideController(r) {
			rows++
		}
	}
	if all.newestDroppedRev != 0 {
		p.continueAt(all.newestDroppedRev, all.all[0].after.Revision)
	}
	return nil
}

// describe returns the condensed record of a change.
func (c *console) describe(ctx context.Context, change pair) (r record, err error) {
	describer := historyclient.Describer{Prefix: c.prefix, Excerpt: shorten, IsLimited: true}
	if change.before != nil {
		describer.Describe(change.before)
	}
	if change.after.Time == 0 {
		if change.after.Time, err = c.revisionTime(ctx, change.after.Revision); err != nil {
			return r, err
		}
	}
	describer.Authors = c.authors(ctx)
	r.Record = describer.Describe(change.after)
	r.controller, r.isByController = r.Controller(cmp.Or(describer.Object, describer.Before))
	r.Condense()
	return r, nil
}

func (p *changesPage) hidesStatus(r record) bool { return !p.ShowStatusChanges && r.OnlyStatus() }

// mayHideController reports whether the change is a controller's, and the user has not asked for it.
func (p *changesPage) mayHideController(r record) bool {
	return r.isByController && !p.ShowControllers && p.By == "" && p.scope.Name == "" && !r.OnlyStatus()
}

const (
	// maxControllerRows is the number of controllers' changes that a page shows unasked. More would bury those of people.
	maxControllerRows = 20
	// maxNamedControllers limits how many controllers a page names.
	maxNamedControllers = 10
)

// controller counts the changes of one controller. Its name is empty if the writer is unknown.
type controller struct {
	Name    string
	Changes int64
}

// foldRows turns p.records into the page's rows, and counts the changes that it leaves out.
func (c *console) foldRows(p *changesPage) {
	counts := map[string]int64{}
	total := int64(0)
	for _, r := range p.records {
		if p.mayHideController(r) {
			counts[r.controller]++
			total++
		}
	}
	for _, r := range p.records {
		switch {
		case p.hidesStatus(r):
			p.HiddenStatusChanges++
		case total > maxControllerRows && p.mayHideController(r):
			p.HiddenControllerChanges++
		default:
			p.Changes = append(p.Changes, c.rowOf(p.Head, r.Record))
		}
	}
	for name, n := range counts {
		p.Controllers = append(p.Controllers, controller{name, n})
	}
	slices.SortFunc(p.Controllers, func(a, b controller) int {
		return cmp.Or(cmp.Compare(b.Changes, a.Changes), cmp.Compare(a.Name, b.Name))
	})
	p.Controllers = p.Controllers[:min(len(p.Controllers), maxNamedControllers)]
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
