package health

import (
	"context"
	"errors"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/gateway/serving/pages"
)

type fakeMember struct {
	linearizableReadErr error
	alarms              []string
	noLeader, learner   bool
}

func (*fakeMember) Alive() error       { return nil }
func (m *fakeMember) Alarms() []string { return m.alarms }
func (m *fakeMember) HasLeader() bool  { return !m.noLeader }
func (m *fakeMember) IsLearner() bool  { return m.learner }

func (m *fakeMember) Read(_ context.Context, serializable bool) error {
	if serializable {
		return nil
	}
	return m.linearizableReadErr
}

func TestHealth(t *testing.T) {
	member := new(fakeMember)
	reg := prometheus.NewRegistry()
	mux := pages.NewMux(pages.Etcd{Metrics: promhttp.HandlerFor(reg, promhttp.HandlerOpts{})})
	New(member, reg, slog.New(slog.DiscardHandler)).Install(mux)
	ask := func(method, path string) (int, string) {
		w := httptest.NewRecorder()
		mux.ServeHTTP(w, httptest.NewRequest(method, path, nil))
		return w.Code, w.Body.String()
	}
	const (
		ok  = http.StatusOK
		bad = http.StatusServiceUnavailable
	)
	expect := func(path string, code int, body string) {
		t.Helper()
		gotCode, gotBody := ask(http.MethodGet, path)
		require.Equal(t, code, gotCode, path)
		require.Equal(t, body, gotBody, path)
	}
	expect("/health", ok, `{"health":"true","reason":""}`)
	expect("/health?serializable=true", ok, `{"health":"true","reason":""}`)
	expect("/health?exclude=NOSPACE", ok, `{"health":"true","reason":""}`)
	expect("/livez", ok, "ok\n")
	expect("/livez?verbose", ok, "[+]serializable_read ok\nok\n")
	expect("/readyz?verbose", ok,
		"[+]data_corruption ok\n[+]serializable_read ok\n[+]linearizable_read ok\n[+]non_learner ok\nok\n")
	expect("/readyz?verbose=&exclude=linearizable_read&exclude=nonsense&exclude=", ok,
		"[+]data_corruption ok\n[+]serializable_read ok\n[+]non_learner ok\nok\n")
	expect("/readyz/linearizable_read", ok, "ok\n")
	expect("/readyz/nonsense", http.StatusNotFound, "404 page not found\n")
	for _, path := range []string{"/health", "/livez"} {
		code, _ := ask(http.MethodPost, path)
		require.Equal(t, http.StatusMethodNotAllowed, code)
	}

	member.linearizableReadErr = errors.New("timed out")
	expect("/health", bad, `{"health":"false","reason":"RANGE ERROR:timed out"}`+"\n")
	expect("/livez", ok, "ok\n")
	expect("/readyz", bad, "[+]data_corruption ok\n[+]serializable_read ok\n[-]linearizable_read failed: timed out\n[+]non_learner ok\n\n")
	expect("/readyz?exclude=linearizable_read", ok, "ok\n")
	member.noLeader = true
	expect("/health", bad, `{"health":"false","reason":"RAFT NO LEADER"}`+"\n")
	expect("/health?serializable=true", ok, `{"health":"true","reason":""}`)

	_, metrics := ask(http.MethodGet, "/metrics")
	for _, line := range []string{
		"etcd_server_health_success 4",
		"etcd_server_health_failures 2",
		`etcd_server_healthcheck{name="linearizable_read",type="readyz"} 0`,
		`etcd_server_healthcheck{name="serializable_read",type="livez"} 1`,
		`etcd_server_healthchecks_total{name="linearizable_read",status="error",type="readyz"} 1`,
		`etcd_server_healthchecks_total{name="linearizable_read",status="success",type="readyz"} 2`,
	} {
		require.Contains(t, metrics, line+"\n")
	}

	*member = fakeMember{alarms: []string{"NOSPACE", "CORRUPT"}, learner: true}
	expect("/health?exclude=NOSPACE", bad, `{"health":"false","reason":"ALARM CORRUPT"}`+"\n")
	expect("/readyz/data_corruption", bad, "[-]data_corruption failed: alarm activated: CORRUPT\n\n")
	expect("/readyz/non_learner", bad, "[-]non_learner failed: not supported for learner\n\n")
}
