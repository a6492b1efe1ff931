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
	// log and authors are nil if the member has no audit log. In that case webhook refuses every request.
	log     *auditlog.Log
	authors historyclient.AuthorsFunc
	webhook http.Handler
}

// openAudit sets up auditing. If auditing is disabled, it deletes any audit log left from earlier runs. A failure does
// not stop the member.
func openAudit(env *Env, m *member.Member, planes *route.Planes, owned func(*http.Request) []route.Prefix) audit {
	refuse := func(code int, reason string) audit {
		return audit{webhook: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { http.Error(w, reason, code) })}
	}
	metrics := auditlog.NewMetrics(env.Registry)
	if len(env.Config.AuditWebhookAllowedCN) == 0 {
		if err := m.RemoveAuditLog(); err != nil {
			env.Logger.Warn("auditing is disabled, but the old audit log cannot be deleted", "error", err)
		}
		return refuse(http.StatusNotFound, "this member does not accept audit events; set --audit-webhook-allowed-cn")
	}
	log, err := m.OpenAuditLog(metrics)
	if err != nil {
		env.Logger.Error("cannot open this member's audit log; the history will not show who made each change", "error", err)
		return refuse(http.StatusServiceUnavailable, "the member cannot open its audit log")
	}
	return audit{log: log, authors: authors.Finder{Source: log}.Authors, webhook: authors.NewWebhook(authors.WebhookConfig{
		Sink: log, Verify: env.VerifyClient, AllowedNames: env.Config.AuditWebhookAllowedCN, Planes: planes, Owned: owned,
		Clock: env.Clock, Logger: env.Logger,
	})}
}

func (a audit) close() error {
	if a.log == nil {
		return nil
	}
	return a.log.Close()
}
