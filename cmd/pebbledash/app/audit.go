package app

import (
	"net/http"

	"github.com/pebbledash/pebbledash/gateway/historyclient"
	"github.com/pebbledash/pebbledash/gateway/objects/authors"
	"github.com/pebbledash/pebbledash/storage/auditlog"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/route"
)

// audit connects kube-apiserver's audit webhook to the history of keys, so that the history shows who made each change.
type audit struct {
	// log and authors are nil if the member has no audit log.
	log     *auditlog.Log
	authors historyclient.AuthorsFunc
	webhook http.Handler
}

// openAudit sets up auditing. Without --audit-webhook-allowed-cn the webhook refuses events, but an existing audit log is
// still read, and its events still expire. A failure does not stop the member.
func openAudit(env *Env, m *member.Member, planes *route.Planes, owned func(*http.Request) []route.Prefix) audit {
	refuse := func(code int, reason string) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { http.Error(w, reason, code) })
	}
	metrics := auditlog.NewMetrics(env.Registry)
	allowed := env.Config.AuditWebhookAllowedCN
	a := audit{webhook: refuse(http.StatusNotFound, "this member does not accept audit events; set --audit-webhook-allowed-cn")}
	if len(allowed) == 0 && !m.HasAuditLog() {
		return a
	}
	log, err := m.OpenAuditLog(metrics)
	if err != nil {
		env.Logger.Error("cannot open this member's audit log; the history will not show who made each change", "error", err)
		return audit{webhook: refuse(http.StatusServiceUnavailable, "the member cannot open its audit log")}
	}
	a.log = log
	a.authors = authors.Finder{Source: log}.Authors
	if len(allowed) == 0 {
		env.Logger.Info("accepting no audit events, because --audit-webhook-allowed-cn is not set; the stored ones stay until they expire")
		return a
	}
	a.webhook = authors.NewWebhook(authors.WebhookConfig{
		Sink: log, Verify: env.VerifySender, AllowedNames: allowed, Planes: planes, Owned: owned, Clock: env.Clock, Logger: env.Logger,
	})
	return a
}

func (a audit) close() error {
	if a.log == nil {
		return nil
	}
	return a.log.Close()
}
