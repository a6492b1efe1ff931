package console

import (
	"cmp"
	"net/http"
	"slices"

	"github.com/pebbledash/pebbledash/gateway/operators/v1alpha1"
	"github.com/pebbledash/pebbledash/storage/route"
)

// planeCookie remembers the control plane that the user has chosen. It grants nothing.
const planeCookie = "pebbledash-plane"

// forRequest returns a copy of c for the control plane that a request looks at. That is the control plane of the keys
// in the URL, or else the one that the user has chosen last.
func (c *console) forRequest(w http.ResponseWriter, r *http.Request) *console {
	q := r.URL.Query()
	visible := callerOf(r).ControlPlanes(c.Planes.Seen())
	chosen := route.Prefix(q.Get("plane"))
	if slices.Contains(visible, chosen) {
		http.SetCookie(w, &http.Cookie{Name: planeCookie, Value: string(chosen), Path: Path, HttpOnly: true, SameSite: http.SameSiteLaxMode}) //nolint:gosec // It is no secret.
	} else if cookie, err := r.Cookie(planeCookie); err == nil {
		chosen = route.Prefix(cookie.Value)
	}
	ofKeys := c.Planes.Of([]byte(cmp.Or(q.Get("key"), q.Get("prefix"), q.Get("of"))))
	own := *c
	own.login, _, _ = r.BasicAuth()
	own.prefix = c.Planes.Configured()
	own.isShared = len(visible) > 0 && c.Planes.Count() > 1
	for _, p := range append([]route.Prefix{ofKeys, chosen, own.prefix}, visible...) {
		if slices.Contains(visible, p) {
			own.prefix = p
			break
		}
	}
	if own.prefix.IsPattern() {
		own.prefix = route.DefaultEtcdPrefix // The user sees no control plane yet.
	}
	return &own
}

// planeRow is a row of the page of control planes.
type planeRow struct{ v1alpha1.ControlPlaneStatus }

// Percent returns the percentage of the quota that is in use.
func (p planeRow) Percent() share { return percent(p.Bytes, p.QuotaBytes) }

type planesPage struct{ Rows []planeRow }

// controlPlanes builds the page that lists the control planes, the largest first.
func (c *console) controlPlanes(r *http.Request) (string, any, error) {
	var list v1alpha1.ControlPlaneList
	err := c.list(r, "controlplanes", &list)
	var p planesPage
	for i := range list.Items {
		p.Rows = append(p.Rows, planeRow{list.Items[i].Status})
	}
	slices.SortStableFunc(p.Rows, func(a, b planeRow) int { return cmp.Compare(b.Bytes, a.Bytes) })
	return "Control planes", p, err
}
