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

	"github.com/pebbledash/pebbledash/gateway/historyclient"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

const (
	// maxChanges is how many changes are sent at once. Whoever has more to see asks again.
	maxChanges = 200
	// fewChanges is how many the page begins with, if there are as many in the last maxRecent
	// revisions. These are read from the last on backwards, first of recent.
	fewChanges = 50
	recent     = 100
	maxRecent  = 1500
)

type livePage struct {
	problem
	// Of names the scope; empty for all keys.
	Of    string
	Scope scope
	changes
	// All says that heartbeats are shown, too.
	All bool
	// Denied says that who asks may not see these changes.
	Denied bool
}

// live shows the last changes, the newest first. The script of the page adds those that follow.
func (c *console) live(r *http.Request) (string, any, error) {
	q := r.URL.Query()
	p := &livePage{Of: cmp.Or(strings.TrimSpace(q.Get("of")), q.Get("prefix")), Scope: scope{Prefix: q.Get("prefix")}, All: q.Get("all") == "yes"}
	var err error
	if q.Get("of") != "" {
		p.Scope, err = c.scopeOf(r, p.Of)
	}
	if err == nil {
		p.changes, err = c.since(r, p.Scope, 0)
	}
	if err != nil {
		if p.Denied = codeOf(err) == http.StatusForbidden; p.Denied {
			return "Live", p, nil
		}
		err = p.take(err)
	}
	slices.Reverse(p.Changes)
	return "Live", p, err
}

type change struct {
	Revision int64  `json:"revision"`
	Kind     string `json:"kind"`
	Key      string `json:"key"`
	Bytes    int64  `json:"bytes"`
	// Millis is about when it was made, 0 if nobody knows.
	Millis int64 `json:"millis"`
}

type changes struct {
	Changes []change `json:"changes"`
	// Next is the revision to ask from next.
	Next int64 `json:"next"`
	// Missed says that a compaction has freed what was asked for.
	Missed bool `json:"missed,omitempty"`
	// Cut says that the last revision has more changes, which are left out.
	Cut bool `json:"cut,omitempty"`
}

var errEnough = errors.New("there are more")

// changes returns what has changed below a prefix from a revision on; if it is 0, what has
// changed just now.
func (c *console) changes(r *http.Request) (any, error) {
	q := r.URL.Query()
	from, _ := strconv.ParseInt(q.Get("from"), 10, 64)
	return c.since(r, scope{Prefix: q.Get("prefix"), Namespace: q.Get("namespace"), Name: q.Get("name")}, from)
}

func (c *console) since(r *http.Request, of scope, from int64) (answer changes, err error) {
	s := stretch{scope: of}
	s.start, s.end = of.keys()
	if err := checkRange(r.Context(), s.start, s.end); err != nil {
		return answer, err
	}
	// In a large cluster there would be nothing else to see.
	s.hidesHeartbeats = r.URL.Query().Get("all") != "yes" && !historyclient.IsHeartbeat(c.root(), of.Prefix)
	closed := c.Source.Closed()
	s.from, s.to = from, closed
	answer = changes{Changes: []change{}, Next: closed + 1}
	switch {
	case from > closed:
		return answer, nil
	case from > 0:
		err = c.changesIn(r.Context(), &s, &answer)
	default:
		first := max(1, closed-maxRecent, c.Source.Compacted()+1)
		for revisions := int64(recent); s.to >= first && len(answer.Changes) < fewChanges && err == nil; revisions *= 2 {
			older := changes{Next: closed + 1}
			s.from = max(first, s.to-revisions+1)
			err = c.changesIn(r.Context(), &s, &older)
			if older.Next <= closed { // Not all of it fits.
				if s.to == closed {
					answer = older
				}
				break
			}
			answer.Changes = append(older.Changes, answer.Changes...)
			s.to = s.from - 1
		}
	}
	if errors.Is(err, mvcc.ErrCompacted) {
		answer.Missed, err = true, nil
	}
	if err != nil {
		return answer, err
	}
	for i := range answer.Changes {
		one := &answer.Changes[i]
		if i > 0 && answer.Changes[i-1].Revision == one.Revision {
			one.Millis = answer.Changes[i-1].Millis
			continue
		}
		if one.Millis, err = c.madeAt(r.Context(), one.Revision); err != nil {
			return answer, err
		}
	}
	return answer, nil
}

// stretch is a part of the revisions, of a range of keys.
type stretch struct {
	scope           scope
	start, end      []byte
	from, to        int64
	hidesHeartbeats bool
}

// changesIn adds the changes of a stretch, and says where to go on if there are more than fit.
func (c *console) changesIn(ctx context.Context, s *stretch, to *changes) error {
	err := c.eachChange(ctx, s.start, s.end, s.from, s.to, func(e *mvccpb.Event) error {
		if !s.scope.has(c.Prefix, e.Kv.Key) || s.hidesHeartbeats && historyclient.IsHeartbeat(c.root(), string(e.Kv.Key)) {
			return nil
		}
		if n := len(to.Changes); n == maxChanges {
			last := to.Changes[n-1].Revision
			to.Cut, to.Next = last == e.Kv.ModRevision, last+1
			return errEnough
		}
		kind := "changed"
		switch {
		case e.Type == mvccpb.Event_DELETE:
			kind = "deleted"
		case e.Kv.CreateRevision == e.Kv.ModRevision:
			kind = "created"
		}
		to.Changes = append(to.Changes, change{Revision: e.Kv.ModRevision, Kind: kind, Key: string(e.Kv.Key), Bytes: int64(len(e.Kv.Value))})
		return nil
	})
	if errors.Is(err, errEnough) {
		return nil
	}
	return err
}
