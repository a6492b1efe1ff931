package options

import (
	"errors"
	"fmt"
	"slices"

	"github.com/spf13/pflag"
)

// MonitoringOptions configure metrics, profiles, the operators' API and the console.
type MonitoringOptions struct {
	ListenMetricsURLs URLs
	EnablePprof       bool
	// Metrics is the level of detail of the metrics: "basic" or "extensive".
	Metrics string
	// ListenOperatorsURLs and OperatorsKubeconfig configure the operators' API.
	ListenOperatorsURLs URLs
	OperatorsKubeconfig string
	Console             bool
	// AuditWebhookAllowedCN lists the common names that may send audit events. If it is empty, the webhook is
	// disabled.
	AuditWebhookAllowedCN []string
}

func newMonitoringOptions() *MonitoringOptions { return &MonitoringOptions{Metrics: basicMetrics} }

const (
	basicMetrics     = "basic"
	extensiveMetrics = "extensive"
)

// AddFlags adds the monitoring flags to fs.
func (o *MonitoringOptions) AddFlags(fs *pflag.FlagSet) {
	fs.Var(&o.ListenMetricsURLs, "listen-metrics-urls",
		"URLs on which to serve metrics, health checks and other pages for operators. https URLs use the same TLS "+
			"settings as --listen-client-urls.")
	fs.BoolVar(&o.EnablePprof, "enable-pprof", o.EnablePprof, "Serve profiles under /debug/pprof/.")
	fs.StringVar(&o.Metrics, "metrics", o.Metrics,
		"Level of detail of the metrics: \"basic\" or \"extensive\". The extensive level adds histograms of gRPC call "+
			"durations, which are needed by one of etcd's alerting rules.")
	fs.Var(&o.ListenOperatorsURLs, "listen-operators-urls",
		"URLs on which to serve the operators' API for kubectl. None by default. https URLs use the same certificates "+
			"as --listen-client-urls.")
	fs.BoolVar(&o.Console, "console", o.Console, "Serve the web console at /console/ on --listen-operators-urls.")
	fs.StringVar(&o.OperatorsKubeconfig, "operators-kubeconfig", o.OperatorsKubeconfig,
		"Kubeconfig for the kube-apiserver that serves the operators' API through an APIService. That kube-apiserver's "+
			"users and permissions apply to the requests that it forwards.")
	ListVar(fs, &o.AuditWebhookAllowedCN, "audit-webhook-allowed-cn", o.AuditWebhookAllowedCN,
		"Common names of the client certificates that may post kube-apiserver's audit events, comma-separated. Events "+
			"are posted to /audit on --listen-operators-urls, and let the history show which user made each change. "+
			"With *, each user may post the events of a control plane in which it may write all keys. Set this flag on all members.")
}

// Validate checks the monitoring flags, and returns an error for each problem that it finds.
func (o *MonitoringOptions) Validate() []error {
	errs := append(o.ListenMetricsURLs.checkBind("listen-metrics-urls"),
		o.ListenOperatorsURLs.checkBind("listen-operators-urls")...)
	if o.OperatorsKubeconfig != "" && len(o.ListenOperatorsURLs.list()) == 0 {
		errs = append(errs, errors.New("--operators-kubeconfig needs --listen-operators-urls"))
	}
	if o.Console && len(o.ListenOperatorsURLs.list()) == 0 {
		errs = append(errs, errors.New("--console needs --listen-operators-urls"))
	}
	return errs
}

// validateAuditWebhook checks the flags that the audit webhook needs, including those outside MonitoringOptions.
func (c CompletedOptions) validateAuditWebhook() (errs []error) {
	if len(c.o.Monitoring.AuditWebhookAllowedCN) == 0 {
		return nil
	}
	if !slices.ContainsFunc(c.o.Monitoring.ListenOperatorsURLs.list(), Secure) || c.o.Security.Client.TrustedCAFile == "" {
		errs = append(errs, errors.New("--audit-webhook-allowed-cn needs --trusted-ca-file and an https URL in --listen-operators-urls"))
	}
	if !c.o.History.Enabled {
		errs = append(errs, errors.New("--audit-webhook-allowed-cn cannot be used with --history=false, because audit "+
			"events are part of the history; remove one of the two, or erase old values with \"pebbledash history purge\""))
	}
	return errs
}

// applyTo copies the monitoring options to c. It must run after SecurityOptions.applyTo, which sets c.TLS.
func (o *MonitoringOptions) applyTo(c *CompletedConfig) {
	c.ListenMetricsURLs = o.ListenMetricsURLs.list()
	c.ListenOperatorsURLs = o.ListenOperatorsURLs.list()
	c.OperatorsKubeconfig = o.OperatorsKubeconfig
	for _, u := range c.ListenOperatorsURLs {
		if !Secure(u) && c.TLS.TrustedCAFile != "" {
			c.Warnings = append(c.Warnings, fmt.Sprintf(
				"--listen-operators-urls=%s will refuse every request: --trusted-ca-file requires client certificates, "+
					"which need TLS; use an https URL", u.String()))
		}
	}
	c.Console = o.Console
	c.AuditWebhookAllowedCN = o.AuditWebhookAllowedCN
	c.EnablePprof = o.EnablePprof
	c.ExtensiveMetrics = o.Metrics == extensiveMetrics
	if o.Metrics != basicMetrics && !c.ExtensiveMetrics {
		c.Warnings = append(c.Warnings, fmt.Sprintf("--metrics=%s is treated as %s, as in etcd; the only other value is %s", o.Metrics, basicMetrics, extensiveMetrics))
	}
}
