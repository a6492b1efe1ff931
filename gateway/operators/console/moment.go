package console

import (
	"context"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"github.com/pebbledash/pebbledash/gateway/historyclient"
	"github.com/pebbledash/pebbledash/gateway/historypb"
	"github.com/pebbledash/pebbledash/storage/member"
)

// momentParams lists the query parameters that select a point in the history (see [historyclient.ParseMoment]).
var momentParams = []string{"at", "from", "to"}

// redirectToUTC handles URLs that have a "zone" parameter. It converts their times to UTC and redirects to the result,
// so that the link means the same in every time zone.
func (c *console) redirectToUTC(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		q := r.URL.Query()
		if !q.Has("zone") {
			next.ServeHTTP(w, r)
			return
		}
		minutes, _ := strconv.Atoi(q.Get("zone")) // An empty zone is UTC.
		now := c.Clock.Now()
		localNow := now.In(time.FixedZone("", -60*min(max(minutes, -24*60), 24*60)))
		for _, name := range momentParams {
			text := strings.TrimSpace(q.Get(name))
			if text == "" {
				q.Del(name)
				continue
			}
			local, err := historyclient.ParseMoment(text, localNow)
			if utc, uerr := historyclient.ParseMoment(text, now.UTC()); err == nil && (uerr != nil || local.GetTime() != utc.GetTime()) {
				text = time.UnixMilli(local.GetTime()).UTC().Format(time.RFC3339)
			}
			q.Set(name, text)
		}
		q.Del("zone")
		http.Redirect(w, r, (&url.URL{Path: r.URL.Path, RawQuery: q.Encode()}).String(), http.StatusSeeOther)
	})
}

// momentOf parses a time or a revision. It returns the zero Moment for "now".
//
// NB: to parse the start of a period, use parseStart instead. Its zero result means the beginning of the history, not
// "now".
func (c *console) momentOf(text string) (member.Moment, error) {
	if historyclient.IsNow(text) {
		return member.Moment{}, nil
	}
	return c.parseStart(text)
}

// parseStart parses the start of a period. A zero result means the beginning of the history.
func (c *console) parseStart(text string) (member.Moment, error) {
	m, err := historyclient.MomentOf(text, c.Clock.Now().UTC())
	if err != nil {
		return member.Moment{}, badRequest{err}
	}
	return m, nil
}

// pageMoment is the time or revision that a page shows.
type pageMoment struct {
	// At is the value of the "at" parameter in links. It is empty if the page shows the present.
	At string
	// Revision is the revision that the page shows. Millis is the requested time, if any, in Unix milliseconds.
	Revision, Millis int64
	// PredatesHistory is set if the moment is older than the history. Head.Since tells where the history begins.
	PredatesHistory bool
	Head            *historypb.Head
	// Action and Query are the URL path and the query parameter of the page's "Back to now" link.
	Action string
	Query  field

	moment member.Moment
}

type field struct{ Name, Value string }

func (c *console) parsePageMoment(r *http.Request, action string, query field) (pageMoment, error) {
	text := strings.TrimSpace(r.URL.Query().Get("at"))
	m, err := c.momentOf(text)
	t := pageMoment{At: text, Action: Path + action, Query: query, moment: m}
	if err != nil {
		return t, err // The form shows the text again.
	}
	if m == (member.Moment{}) {
		t.At = ""
	} else if m.Revision == 0 {
		t.Millis = m.Time.UnixMilli()
	}
	return t, nil
}

// isNow reports whether the page shows the present.
func (t *pageMoment) isNow() bool { return t.At == "" }

// pin sets t to the revision h.From, so that the page's later reads use that revision too.
func (t *pageMoment) pin(h *historypb.Head) error {
	if err := checkEnds(periodOf(h, t.moment, t.moment)); err != nil {
		return err
	}
	t.Revision = h.From
	// Set t.PredatesHistory if the requested moment is before the start of the history. A page can call pin several
	// times, and later calls must not clear the flag.
	if !t.PredatesHistory {
		t.PredatesHistory = h.From < h.Since
		t.Head = h
	}
	t.moment = member.Moment{Revision: h.From}
	return nil
}

// revisionTime returns the approximate time of a revision in milliseconds since 1970, or 0 if it is unknown.
func (c *console) revisionTime(ctx context.Context, rev int64) (int64, error) {
	at, err := c.Source.RevisionTime(ctx, rev)
	if err != nil || at.IsZero() {
		return 0, err
	}
	return at.UnixMilli(), nil
}
