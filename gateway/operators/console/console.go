package console

import (
	"cmp"
	"context"
	"embed"
	"errors"
	"html/template"
	"log/slog"
	"net/http"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/gateway"
	"github.com/pebbledash/pebbledash/gateway/historyclient"
	"github.com/pebbledash/pebbledash/gateway/historypb"
	"github.com/pebbledash/pebbledash/gateway/internal/turn"
	"github.com/pebbledash/pebbledash/gateway/internal/users"
	"github.com/pebbledash/pebbledash/gateway/objects/search"
	"github.com/pebbledash/pebbledash/gateway/operators/checkup"
	"github.com/pebbledash/pebbledash/gateway/operators/v1alpha1"
	"github.com/pebbledash/pebbledash/gateway/searchpb"
	"github.com/pebbledash/pebbledash/gateway/serving/httpaccess"
	"github.com/pebbledash/pebbledash/pkg/bytesize"
	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/route"
)

// Path is the URL path of the pages.
const Path = "/console/"

//go:embed pages
var files embed.FS

// Source is the part of *member.Member that the pages use.
type Source interface {
	IsCutOff() bool
	Closed() int64
	Compacted() int64
	Bytes() int64
	Scan(ctx context.Context, key, end []byte, serializable bool, fn func(mvcc.Cursor) error) (revision int64, err error)
	Read(ctx context.Context, op evaluate.Op, serializable bool, checked evaluate.TableVersion) (evaluate.Result, error)
	Changes(ctx context.Context, key, end []byte, from, to int64, fn func(*mvccpb.Event) error) error
	Previous(key []byte, rev int64) (*mvccpb.KeyValue, error)
	RevisionTime(ctx context.Context, rev int64) (time.Time, error)
	EachReplacedSize(ctx context.Context, fn func(begin time.Time, resource string, bytes int64)) error
}

// Config configures the console. All fields are required unless noted.
type Config struct {
	Source Source
	// Name is the name of the member.
	Name string
	// API is the handler of the operators' API. The console calls it with the credentials of the browser's request.
	API http.Handler
	// Caller authenticates a request and returns its sender; see operators.Server.Caller.
	Caller func(*http.Request) (gateway.Caller, error)
	// Verify checks a request's client certificate, as Caller does first.
	Verify func(*http.Request) error
	Planes *route.Planes
	// QuotaBytes limits the total size of all versions of all keys. Zero or less means no quota.
	QuotaBytes int64
	// Registry has the member's metrics, and gets those of the light pages' queue.
	Registry *prometheus.Registry
	// History reads old versions of keys; see gateway.Server.History.
	History func(ctx context.Context, by gateway.Caller, r *member.VersionsRequest,
		begin func(*historypb.Head) error, emit func(*historypb.Version) error) error
	// ValueTurns is the queue of the pages that read values; see gateway.Server.NewValueQueue.
	ValueTurns *turn.Queue
	// SearchTurns is the queue of searches; see gateway.Server.SearchQueue.
	SearchTurns *turn.Queue
	// Authors finds the Kubernetes users who may have made a change. It may be nil.
	Authors historyclient.AuthorsFunc
	// Find searches for objects; see gateway.Server.Find.
	Find func(context.Context, gateway.Caller, *searchpb.FindRequest) (*searchpb.FindResponse, error)
	// Searcher resolves the names of resources.
	Searcher *search.Searcher
	// Shares returns the largest namespaces and the busiest field managers; see operators.Server.Shares.
	Shares func(resources []string) (namespaces, managers []v1alpha1.Share)
	// PlaneResources returns the figures of one control plane; see operators.Server.PlaneResources.
	PlaneResources func(gateway.Caller, route.Prefix) (*v1alpha1.StoredResourceList, func([]string) (namespaces, managers []v1alpha1.Share))
	// Checkup returns the health of all members; see checkup.Monitor.Cluster.
	Checkup func(context.Context) *checkup.Cluster
	// Banner returns a notice for the top of every page, unless its Summary is empty. It may be nil.
	Banner func() checkup.Finding
	// CheckComplete returns an error while the member must show no keys; see gateway.Server.CheckComplete. It may be nil.
	CheckComplete func() error
	// ClientFlags are added to the suggested commands, if their defaults would reach another store. It may be empty.
	ClientFlags []string
	// Kubeconfig is added to the suggested commands that write. It may be empty.
	Kubeconfig string
	Logger     *slog.Logger
	Clock      clock.Clock
}

// New returns the handler for all paths below Path.
func New(cfg Config) (http.Handler, error) {
	c := &console{Config: cfg, pages: map[string]*template.Template{}, countSem: make(chan struct{}, 1), shownMetrics: gathererOfShown(cfg.Registry)}
	light := turn.NewQueue(turn.Config{Name: "console", Registerer: cfg.Registry, Turns: lightTurns, MaxUnsentBytes: maxUnsentLightBytes})
	mux := http.NewServeMux()
	for _, r := range routes {
		turns := cfg.ValueTurns
		if r.isLight {
			turns = light
		} else if r.isSearch {
			turns = cfg.SearchTurns
		}
		var handler http.Handler
		if r.fill != nil {
			t, err := c.parse(r.page)
			if err != nil {
				return nil, err
			}
			c.pages[r.page] = t
			handler = inTurn(turns, c.page(r))
		} else {
			handler = http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) { http.ServeFileFS(w, req, files, "pages/"+r.path) })
		}
		path := Path + r.path
		if r.path == "" {
			path += "{$}"
		}
		mux.Handle("GET "+path, handler)
	}
	var err error
	c.pages["error"], err = c.parse("error")
	return c.guard(c.redirectToUTC(mux)), err
}

func (c *console) parse(page string) (*template.Template, error) {
	funcs := template.FuncMap{
		"size": bytesize.Binary[int64], "count": count, "iso": iso, "utc": utc, "age": c.age, "parts": parts, "indented": indented,
		"resource": route.KubectlName, "pieces": pieces,
	}
	return template.New("layout.html").Funcs(funcs).
		ParseFS(files, "pages/layout.html", "pages/"+page+".html")
}

// routeSpec describes one route below Path. A route serves an HTML page or a static file.
type routeSpec struct {
	path, page string
	fill       func(*console, *http.Request) (title string, data any, err error)
	// showsNoKeys is set if the route works on a mirror without a complete copy.
	showsNoKeys bool
	// isLight is set if the route decodes no values, and reads no history.
	isLight bool
	// isSearch is set if the route reads values only with Config.Find.
	isSearch bool
}

var routes = []routeSpec{
	{path: "", page: "overview", fill: (*console).overview, showsNoKeys: true, isLight: true},
	{path: "store", page: "store", fill: (*console).storeUsage, isLight: true},
	{path: "planes", page: "planes", fill: (*console).controlPlanes, isLight: true},
	{path: "find", page: "find", fill: (*console).find, isSearch: true},
	{path: "keys", page: "keys", fill: (*console).keys},
	{path: "object", page: "object", fill: (*console).object},
	{path: "versions", page: "versions", fill: (*console).versions},
	{path: "diff", page: "diff", fill: (*console).diff},
	{path: "changed", page: "changed", fill: (*console).changesBetween},
	{path: "live", page: "live", fill: (*console).live},
	{path: "live/changes", page: "live", fill: (*console).changes, isLight: true},
	{path: "state", page: "state", fill: (*console).bannerOnly, showsNoKeys: true, isLight: true},
	{path: "console.css"},
	{path: "console.js"},
	{path: "icon.svg"},
}

// Routes returns the console's relative URL paths. Tests use it to check the permissions of every route.
func Routes() (all []string) {
	for _, r := range routes {
		all = append(all, r.path)
	}
	return all
}

type console struct {
	Config
	// prefix is the control plane that a request looks at; see [console.forRequest].
	prefix route.Prefix
	// isShared is set if the store has several control planes, and the request's user may see one. The pages then show
	// only the chosen one.
	isShared bool
	// login is the user whose password the request has.
	login string
	pages map[string]*template.Template
	// countSem ensures that only one goroutine at a time counts the stored resources.
	countSem chan struct{}
	// shownMetrics gathers the metrics of the overview.
	shownMetrics prometheus.Gatherer
}

// callerKey is the key of the Caller in a request's context.
type callerKey struct{}

func callerOf(r *http.Request) gateway.Caller {
	c, _ := r.Context().Value(callerKey{}).(gateway.Caller)
	return c
}

// policy is the Content-Security-Policy. It lets a page load only the console's own files.
const policy = "default-src 'none'; style-src 'self'; script-src 'self'; connect-src 'self'; img-src 'self'; " +
	"form-action 'self'; base-uri 'none'; frame-ancestors 'none'"

// guard authenticates and authorizes each request.
func (c *console) guard(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		h := w.Header()
		h.Set("Content-Security-Policy", policy)
		h.Set("Cross-Origin-Resource-Policy", "same-origin")
		h.Set("Cross-Origin-Opener-Policy", "same-origin")
		h.Set("Referrer-Policy", "no-referrer")
		h.Set("X-Content-Type-Options", "nosniff")
		h.Set("Cache-Control", "no-store")
		// Refuse cross-site requests. A user can still follow a link from another site; see isForeign.
		if isForeign(r) {
			http.Error(w, "cross-site requests are refused", http.StatusForbidden)
			return
		}
		by, err := c.Caller(r)
		if users.IsLoginUnavailable(err) {
			http.Error(w, "this member cannot check credentials now: "+failureOf(err).Text, http.StatusServiceUnavailable)
			return
		}
		if err != nil && c.Verify(r) != nil { // A password would not help.
			http.Error(w, "the console requires a client certificate: "+failureOf(err).Text+"\nTo use it in a browser, run "+
				"\"pebbledash console\" with etcdctl's --endpoints, --cacert, --cert and --key.", http.StatusUnauthorized)
			return
		}
		if err != nil {
			// A browser would open its login dialog at each of the script's requests, and the script would get no answer.
			if r.Header.Get("X-Requested-With") == "" {
				h.Set("WWW-Authenticate", `Basic realm="Pebbledash", charset="UTF-8"`)
			}
			http.Error(w, "the console requires client credentials: "+failureOf(err).Text, http.StatusUnauthorized)
			return
		}
		if !by.MaySeeValues(r) {
			http.Error(w, "the console accepts only local requests because authentication is not enabled; for remote "+
				"access, enable authentication or require client certificates", http.StatusForbidden)
			return
		}
		next.ServeHTTP(w, r.WithContext(context.WithValue(r.Context(), callerKey{}, by)))
	})
}

// isForeign reports whether a request comes from a page of another site. Following a link does not count.
func isForeign(r *http.Request) bool {
	site := r.Header.Get("Sec-Fetch-Site")
	if site != "" && site != "same-origin" && site != "none" && r.Header.Get("Sec-Fetch-Mode") != "navigate" {
		return true
	}
	// An old browser might omit both Sec-Fetch-Site and Origin. Allowing such a request is safe, because the
	// same-origin policy keeps other sites from reading the response.
	return httpaccess.HasForeignOrigin(r)
}

// view is the data of a page's template.
type view struct {
	Title, Active, User, Member string
	IsCutOff                    bool
	Data                        any
	// Plane is the chosen control plane, if the store has several.
	Plane route.Prefix
	// Banner is the result of console.banner.
	Banner []finding
}

// banner returns the notice for the top of every page, if there is one.
func (c *console) banner() []finding {
	if c.Banner == nil {
		return nil
	}
	f := c.Banner()
	if f.Summary == "" {
		return nil
	}
	return []finding{{cmp.Or(string(f.Level), "good"), f.Summary, f.Advice}}
}

// bannerOnly builds a page without content. The script takes the banner of an open page from it.
func (*console) bannerOnly(*http.Request) (string, any, error) { return "State", nil, nil }

// whileComplete calls read. If the route shows keys, it fails if the member lacks a part of them before or after that.
func (c *console) whileComplete(spec routeSpec, read func() error) error {
	if spec.showsNoKeys || c.CheckComplete == nil {
		return read()
	}
	if err := c.CheckComplete(); err != nil {
		return err
	}
	err := read()
	return cmp.Or(c.CheckComplete(), err)
}

// page returns the handler for one page. The handler passes the data from the route's fill function to its template.
func (c *console) page(spec routeSpec) func(*answer, *http.Request) {
	name := spec.page
	return func(w *answer, r *http.Request) {
		c := c.forRequest(w, r)
		templateName := name
		code := http.StatusOK
		var title string
		var data any
		err := c.whileComplete(spec, func() (err error) {
			title, data, err = spec.fill(c, r)
			return err
		})
		if err != nil {
			templateName = "error"
			code = codeOf(err)
			title = "This page cannot be shown"
			data = failureOf(err)
		} else if form, ok := data.(interface{ status() int }); ok {
			code = form.status()
		}
		v := view{Title: title, Active: name, User: callerOf(r).User(), Member: c.Name, IsCutOff: c.Source.IsCutOff(), Data: data, Banner: c.banner()}
		if c.isShared {
			v.Plane = c.prefix
		}
		w.Header().Set("Content-Type", "text/html; charset=utf-8")
		w.WriteHeader(code)
		if err := c.pages[templateName].Execute(w, v); errors.Is(err, errTooLarge) {
			w.fail(errTooLarge.Error(), http.StatusUnprocessableEntity)
		} else if err != nil {
			c.Logger.Error("cannot render a page of the console", "page", name, "error", err)
			w.fail("cannot render the page", http.StatusInternalServerError)
		}
	}
}
