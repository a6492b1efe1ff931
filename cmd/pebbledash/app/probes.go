package app

import (
	"context"
	"errors"
	"log/slog"
	"net/http"
	"slices"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli"
	"github.com/pebbledash/pebbledash/gateway/serving/health"
	"github.com/pebbledash/pebbledash/gateway/serving/httpaccess"
	"github.com/pebbledash/pebbledash/gateway/serving/pages"
	"github.com/pebbledash/pebbledash/pkg/entrance"
	"github.com/pebbledash/pebbledash/storage/member"
)

// serveProbes answers probes for a member that cannot serve clients, until stop is called. The readiness check of the given
// name fails with the text that status returns.
func serveProbes(env *Env, reg *prometheus.Registry, check string, status func() member.RepairStatus) (stop func()) {
	_ = closeAll(env.OperatorListeners) // Nothing has been served there.
	env.describeStart(func() startStatus {
		s := status()
		return startStatus{text: s.Summary, isWorking: s.Step != member.RepairWaiting || s.OthersServe}
	})
	registerNoLeader(reg)
	mux := pages.NewEmptyMux()
	mux.Handle(cli.QuorumLostPath, quorumLostPage(func(context.Context) error {
		if s := status(); !s.CanRecover {
			return errors.New("its data is of no use, or the others can do without it: " + s.Summary)
		}
		return nil
	}))
	mux.Handle("/metrics", promhttp.HandlerFor(reg, promhttp.HandlerOpts{}))
	probes := health.New(waitingMember{check}, reg, slog.New(slog.DiscardHandler))
	probes.Install(mux, health.Check{Name: check, Run: func(context.Context) error { return errors.New(status().Summary) }})
	probes.InstallHealthz(mux)
	c := env.Config
	access := httpaccess.New(httpaccess.Config{
		Origins: c.CORS, Hosts: c.HostWhitelist, OwnHosts: hostsOf(c.AdvertiseClientURLs), Logger: env.Logger, Clock: env.Clock,
	})
	var servers []*http.Server
	serve := func(listeners []Listener, admits func(http.ResponseWriter, *http.Request) bool) {
		server := pages.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if admits(w, r) {
				mux.ServeHTTP(w, r)
			}
		}))
		entrance.LimitHTTP(server)
		// Refuse HTTP/2, so that gRPC's clients see a member that is down, and use another.
		server.Protocols = new(http.Protocols)
		server.Protocols.SetHTTP1(true)
		servers = append(servers, server)
		for _, l := range listeners {
			go func() { _ = server.Serve(l) }() // The member's work does not depend on it.
		}
	}
	var withHTTP, onlyGRPC []Listener
	for _, l := range slices.Concat(env.ClientListeners, env.GroupListeners) {
		if len(c.ListenClientHTTPURLs) == 0 || c.IsHTTPOnly(l.URL) {
			withHTTP = append(withHTTP, l)
		} else {
			onlyGRPC = append(onlyGRPC, l)
		}
	}
	serve(env.MetricsListeners, access.CheckPage)
	serve(withHTTP, func(w http.ResponseWriter, r *http.Request) bool {
		return access.CheckHost(w, r) && access.CheckPage(w, r)
	})
	serve(onlyGRPC, func(http.ResponseWriter, *http.Request) bool { panic(http.ErrAbortHandler) })
	return func() {
		for _, server := range servers {
			_ = server.Close()
		}
	}
}

// registerNoLeader adds the metrics by which etcd's alerts, and ours, notice a member that serves nobody.
func registerNoLeader(reg prometheus.Registerer) {
	auto := promauto.With(reg)
	auto.NewGauge(prometheus.GaugeOpts{Name: "etcd_server_has_leader", Help: "Whether or not a leader exists. 1 is existence, 0 is not."})
	auto.NewGauge(prometheus.GaugeOpts{Name: "etcd_server_is_leader", Help: "Whether or not this member is a leader. 1 if is, 0 otherwise."})
	auto.NewGauge(prometheus.GaugeOpts{
		Name: "pebbledash_group_has_leader", Help: "Whether a leader of the group is known here.", ConstLabels: prometheus.Labels{"group": "core"},
	})
}

// waitingMember is the [health.Member] of a member that is alive, and not ready.
type waitingMember struct{ work string }

func (waitingMember) Alive() error { return nil }

func (m waitingMember) Read(context.Context, bool) error {
	return errors.New("the member waits for its " + m.work)
}

func (waitingMember) Alarms() []string { return nil }
func (waitingMember) HasLeader() bool  { return false }
func (waitingMember) IsLearner() bool  { return false }
