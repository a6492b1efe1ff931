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

	"github.com/pebbledash/pebbledash/storage/mvcc"
)

const (
	// maxChanges limits the number of changes in one response. The browser script fetches the remaining changes with
	// another request.
	maxChanges = 200
	// A newly opened page stops looking for older changes once it has found minInitialChanges of them.
	minInitialChanges = 50
	// firstLiveBatch is the number of revisions in the first batch that a newly opened page reads.
	firstLiveBatch = 100
	// maxLookbackRevisions limits how far back, in revisions, a newly opened page looks for changes.
	maxLookbackRevisions = 1500
)

type livePage struct {
	problem
	// Filter is the selection that the user typed, such as "deployments/shop/web". If it is empty, the page shows all
	// keys.
	Filter string
	Scope  scope
	changes
	// ShowHeartbeats is set if the page also shows Kubernetes Leases and Events.
	ShowHeartbeats bool
	// Denied is set if the caller has no permission to read the selected keys.
	Denied   bool
	Readable []link
}

// live builds the page of the latest changes, newest first. The browser script then adds new changes as they happen.
func (c *console) live(r *http.Request) (string, any, error) {
	q := r.URL.Query()
	p := &livePage{Filter: cmp.Or(strings.TrimSpace(q.Get("of")), q.Get("prefix")), Scope: scope{Prefix: q.Get("prefix")}, ShowHeartbeats: q.Get("all") == "yes"}
	p.Readable = readableLinks(r, "live", "of")
	var err error
	if p.Filter == "" {
		p.Scope, p.Filter = c.defaultScope(r)
	} else if q.Get("of") != "" {
		p.Scope, err = c.scopeOf(r, p.Filter)
	}
	if err == nil {
		p.changes, err = c.changesSince(r, p.Scope, 0)
	}
	if err != nil {
		if p.Denied = codeOf(err) == http.StatusForbidden; p.Denied {
			return "Live", p, nil
		}
		err = p.capture(err)
	}
	slices.Reverse(p.Changes)
	return "Live", p, err
}

type change struct {
	Revision int64
	Kind     string
	Key      string
	Bytes    int64
	// Millis is the approximate time of the change in Unix milliseconds, or 0 if unknown.
	Millis int64
}

type changes struct {
	Changes []change
	// Next is the revision at which the next request should start.
	Next int64
	// Missed is set if the requested revisions are compacted.
	Missed bool
	// Truncated is set if the response reached its limit in the middle of a revision. The rest of that revision is
	// skipped.
	Truncated bool
	// OlderFrom and OlderTo are the range of older revisions whose changes did not fit on the newly opened page. Both
	// are 0 if there is no such range.
	OlderFrom, OlderTo int64
}

// changes builds the Live page for the browser script, which takes its rows. It has the changes that start at the revision
// in the URL's "from" parameter, or the latest changes for from=0.
func (c *console) changes(r *http.Request) (title string, data any, err error) {
	q := r.URL.Query()
	from, _ := strconv.ParseInt(q.Get("from"), 10, 64)
	p := &livePage{Scope: scope{Prefix: q.Get("prefix"), Namespace: q.Get("namespace"), Name: q.Get("name")}, ShowHeartbeats: q.Get("all") == "yes"}
	p.changes, err = c.changesSince(r, p.Scope, from)
	slices.Reverse(p.Changes)
	return "Live", p, err
}

func (c *console) changesSince(r *http.Request, selection scope, from int64) (answer changes, err error) {
	s := changeRange{scope: selection}
	s.start, s.end = selection.keys()
	if err := checkRange(r.Context(), s.start, s.end); err != nil {
		return answer, err
	}
	// Hide Kubernetes Leases and Events by default. In a large cluster they would bury all other changes.
	s.hidesHeartbeats = r.URL.Query().Get("all") != "yes" && !c.isHeartbeat(selection.Prefix)
	closed := c.Source.Closed()
	since := readableSince(r.Context(), s.start, s.end)
	s.from = from
	s.to = closed
	answer = changes{Next: closed + 1}
	switch {
	case from > closed:
		return answer, nil
	case from > 0:
		err = c.changesIn(r.Context(), &s, &answer)
		if errors.Is(err, mvcc.ErrCompacted) {
			answer.Changes = answer.Changes[:0]
			answer.Next = max(c.Source.Compacted(), since) + 1
		}
	default:
		// The page has just been opened. Read backwards to fill it with recent changes.
		first := max(1, closed-maxLookbackRevisions, c.Source.Compacted()+1, since+1)
		for revisions := int64(firstLiveBatch); s.to >= first && len(answer.Changes) < minInitialChanges && err == nil; revisions *= 2 {
			older := changes{Next: closed + 1}
			s.from = max(first, s.to-revisions+1)
			err = c.changesIn(r.Context(), &s, &older)
			// Stop if the batch [s.from, s.to] has more changes than fit in one HTTP response.
			if older.Next <= closed || older.Truncated {
				if s.to == closed {
					answer = older
				} else {
					answer.OlderFrom = max(s.from-1, 1)
					answer.OlderTo = s.to
				}
				break
			}
			answer.Changes = append(older.Changes, answer.Changes...)
			s.to = s.from - 1
		}
	}
	if errors.Is(err, mvcc.ErrCompacted) {
		answer.Missed = true
		err = nil
	}
	if err != nil {
		return answer, err
	}
	for i := range answer.Changes {
		ch := &answer.Changes[i]
		if i > 0 && answer.Changes[i-1].Revision == ch.Revision {
			ch.Millis = answer.Changes[i-1].Millis
			continue
		}
		if ch.Millis, err = c.revisionTime(r.Context(), ch.Revision); err != nil {
			return answer, err
		}
	}
	return answer, nil
}

// changeRange selects changes by a range of revisions and a range of keys.
type changeRange struct {
	scope           scope
	start, end      []byte
	from, to        int64
	hidesHeartbeats bool
}

// changesIn appends the selected changes to out.Changes. If it stops at maxChanges or maxKeyBytes, it sets out.Next.
func (c *console) changesIn(ctx context.Context, s *changeRange, out *changes) error {
	keyBytes := 0
	err := c.eachChange(ctx, s.start, s.end, s.from, s.to, func(e *mvccpb.Event) error {
		if !s.scope.has(c.prefix, e.Kv.Key) || (s.hidesHeartbeats && c.isHeartbeat(string(e.Kv.Key))) {
			return nil
		}
		if n := len(out.Changes); n == maxChanges || keyBytes > maxKeyBytes {
			last := out.Changes[n-1].Revision
			out.Truncated = last == e.Kv.ModRevision
			out.Next = last + 1
			return errStopScan
		}
		keyBytes += len(e.Kv.Key)
		kind := "changed"
		switch {
		case e.Type == mvccpb.Event_DELETE:
			kind = "deleted"
		case e.Kv.CreateRevision == e.Kv.ModRevision:
			kind = "created"
		}
		out.Changes = append(out.Changes, change{Revision: e.Kv.ModRevision, Kind: kind, Key: string(e.Kv.Key), Bytes: int64(len(e.Kv.Value))})
		return nil
	})
	if errors.Is(err, errStopScan) {
		return nil
	}
	return err
}
