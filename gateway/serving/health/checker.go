package health

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"slices"
	"strings"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"github.com/pebbledash/pebbledash/gateway/serving/pages"
)

// Member is the member whose health the probes check.
type Member interface {
	// Alive returns an error only for problems that a restart may fix.
	Alive() error
	// Read returns an error if a client that connected now would be unable to read.
	Read(ctx context.Context, serializable bool) error
	// Alarms returns the active alarms, under the names that etcd uses.
	Alarms() []string
	HasLeader() bool
	IsLearner() bool
}

// A Check is one part of /livez or /readyz.
type Check struct {
	Name string
	Run  func(context.Context) error
}

// A Checker serves the probes of one member.
type Checker struct {
	member Member
	log    *slog.Logger

	successes, failures prometheus.Counter
	lastResult          *prometheus.GaugeVec
	results             *prometheus.CounterVec
}

// New returns a Checker and registers its metrics.
func New(member Member, reg prometheus.Registerer, log *slog.Logger) *Checker {
	auto := promauto.With(reg)
	counter := func(name, help string, labels ...string) *prometheus.CounterVec {
		return auto.NewCounterVec(prometheus.CounterOpts{Namespace: "etcd", Subsystem: "server", Name: name, Help: help}, labels)
	}
	return &Checker{
		member:    member,
		log:       log,
		successes: counter("health_success", "The total number of successful health checks.").WithLabelValues(),
		failures:  counter("health_failures", "The total number of failed health checks.").WithLabelValues(),
		results:   counter("healthchecks_total", "The total number of each kind of healthcheck.", "type", "name", "status"),
		lastResult: auto.NewGaugeVec(prometheus.GaugeOpts{
			Namespace: "etcd", Subsystem: "server", Name: "healthcheck",
			Help: "The result of each kind of healthcheck.",
		}, []string{"type", "name"}),
	}
}

// Install adds /health, /livez and /readyz to mux. /readyz runs etcd's checks, followed by the checks in extra.
func (c *Checker) Install(mux *pages.Mux, extra ...Check) {
	mux.Handle("/health", pages.GetOnly(c.serveHealth))
	c.install(mux, "livez", c.alive())
	c.install(mux, "readyz", append([]Check{
		{"data_corruption", c.notCorrupt},
		{"serializable_read", func(ctx context.Context) error { return c.member.Read(ctx, true) }},
		{"linearizable_read", func(ctx context.Context) error { return c.member.Read(ctx, false) }},
		{"non_learner", c.notLearner},
	}, extra...)...)
}

// InstallHealthz adds /healthz, Kubernetes' older name for /livez.
func (c *Checker) InstallHealthz(mux *pages.Mux) { c.install(mux, "healthz", c.alive()) }

// alive returns the liveness check. The check is named "serializable_read" to match etcd.
func (c *Checker) alive() Check {
	return Check{"serializable_read", func(context.Context) error { return c.member.Alive() }}
}

func (c *Checker) notCorrupt(context.Context) error {
	if slices.Contains(c.member.Alarms(), "CORRUPT") {
		return errors.New("alarm activated: CORRUPT")
	}
	return nil
}

func (c *Checker) notLearner(context.Context) error {
	if c.member.IsLearner() {
		return errors.New("not supported for learner")
	}
	return nil
}

// serveHealth answers with etcd's JSON.
func (c *Checker) serveHealth(w http.ResponseWriter, r *http.Request) {
	reason := c.whyUnhealthy(r)
	body, err := json.Marshal(struct {
		Health bool   `json:"health,string"`
		Reason string `json:"reason"`
	}{reason == "", reason})
	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	if reason != "" {
		c.failures.Inc()
		c.log.Warn("unhealthy", slog.String("path", r.URL.Path), slog.String("reason", reason))
		http.Error(w, string(body), http.StatusServiceUnavailable)
		return
	}
	c.successes.Inc()
	_, _ = w.Write(body)
}

// whyUnhealthy returns the reason why the member is unhealthy, or "" if it is healthy. The query ?serializable=true
// restricts the check to this process, and ?exclude= names an alarm to ignore.
func (c *Checker) whyUnhealthy(r *http.Request) string {
	query := r.URL.Query()
	for _, alarm := range c.member.Alarms() {
		if !slices.Contains(query["exclude"], alarm) {
			return "ALARM " + alarm
		}
	}
	var err error
	switch {
	case query.Get("serializable") == "true":
		err = c.member.Alive()
	case !c.member.HasLeader():
		return "RAFT NO LEADER"
	default:
		err = c.member.Read(r.Context(), false)
	}
	if err != nil {
		return "RANGE ERROR:" + err.Error()
	}
	return ""
}

// install registers an endpoint such as /readyz, which runs all the checks. Each check also gets its own endpoint, such
// as /readyz/<name>.
func (c *Checker) install(mux *pages.Mux, kind string, checks ...Check) {
	serve := func(checks []Check) http.Handler {
		return pages.GetOnly(func(w http.ResponseWriter, r *http.Request) { c.serveChecks(w, r, kind, checks) })
	}
	mux.Handle("/"+kind, serve(checks))
	for _, check := range checks {
		mux.Handle("/"+kind+"/"+check.Name, serve([]Check{check}))
	}
}

func (c *Checker) serveChecks(w http.ResponseWriter, r *http.Request, kind string, checks []Check) {
	query := r.URL.Query()
	var report strings.Builder
	healthy := true
	for _, check := range checks {
		if slices.Contains(query["exclude"], check.Name) {
			continue
		}
		outcome := "success"
		value := 1.0
		if err := check.Run(r.Context()); err != nil {
			outcome = "error"
			value = 0
			healthy = false
			fmt.Fprintf(&report, "[-]%s failed: %v\n", check.Name, err)
		} else {
			fmt.Fprintf(&report, "[+]%s ok\n", check.Name)
		}
		c.lastResult.WithLabelValues(kind, check.Name).Set(value)
		c.results.WithLabelValues(kind, check.Name, outcome).Inc()
	}
	if !healthy {
		c.log.Error("a health check failed", slog.String("path", r.URL.Path), slog.String("reason", report.String()))
		http.Error(w, report.String(), http.StatusServiceUnavailable)
		return
	}
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	w.Header().Set("X-Content-Type-Options", "nosniff")
	if query.Has("verbose") {
		_, _ = w.Write([]byte(report.String()))
	}
	_, _ = w.Write([]byte("ok\n"))
}
