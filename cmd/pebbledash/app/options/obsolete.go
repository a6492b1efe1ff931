package options

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/pflag"
)

// obsoleteFlag describes an old etcd flag that etcd 3.7 has removed or ignores. Pebbledash still accepts such a flag if
// it existed in etcd 3.4 or later.
type obsoleteFlag struct {
	name string
	// successor is the name of the flag that replaces the obsolete flag. It may include a fixed value: the successor of
	// --debug is "log-level=debug".
	successor string
	// gate is the feature gate that has replaced this boolean flag.
	gate string
	// reason explains why the flag has no replacement. Messages append it after a colon.
	reason string
	// needsValue is set if the flag requires a value. This field is ignored if the flag has a successor.
	needsValue bool
	// allowedValues lists the accepted values, starting with etcd's default. If it is nil, any value is accepted.
	allowedValues []string
}

const (
	whyIgnored   = "etcd has ignored it since 2.0"
	whyNoV2      = "there is no v2 API; clients speak v3"
	whyNoProxy   = "Pebbledash has no proxy mode; use etcd's proxy instead (etcd grpc-proxy start --endpoints=...)"
	whyNoV2Proxy = "there is no v2 proxy"
)

// obsoleteFlags is sorted by name.
var obsoleteFlags = []obsoleteFlag{
	{name: "cluster-active-size", reason: whyIgnored},
	{name: "cluster-remove-delay", reason: whyIgnored},
	{name: "cluster-sync-interval", reason: whyIgnored},
	{name: "config", reason: whyIgnored + "; to use a configuration file, set --config-file"},
	{name: "debug", successor: "log-level=debug"},
	{name: "enable-v2", reason: whyNoV2},
	{name: "experimental-backend-bbolt-freelist-type", successor: "backend-bbolt-freelist-type"},
	{name: "experimental-bootstrap-defrag-threshold-megabytes", successor: "bootstrap-defrag-threshold-megabytes"},
	{name: "experimental-compact-hash-check-enabled", gate: compactHashCheck},
	{name: "experimental-compact-hash-check-time", successor: "compact-hash-check-time"},
	{name: "experimental-compaction-batch-limit", successor: "compaction-batch-limit"},
	{name: "experimental-compaction-sleep-interval", successor: "compaction-sleep-interval"},
	{name: "experimental-corrupt-check-time", successor: "corrupt-check-time"},
	{name: "experimental-distributed-tracing-address", successor: "distributed-tracing-address"},
	{name: "experimental-distributed-tracing-instance-id", successor: "distributed-tracing-instance-id"},
	{name: "experimental-distributed-tracing-sampling-rate", successor: "distributed-tracing-sampling-rate"},
	{name: "experimental-distributed-tracing-service-name", successor: "distributed-tracing-service-name"},
	{name: "experimental-downgrade-check-time", successor: "downgrade-check-time"},
	{name: "experimental-enable-distributed-tracing", successor: "enable-distributed-tracing"},
	{name: "experimental-enable-lease-checkpoint", gate: "LeaseCheckpoint"},
	{name: "experimental-enable-lease-checkpoint-persist", gate: "LeaseCheckpointPersist"},
	{name: "experimental-enable-v2v3", reason: whyNoV2, needsValue: true},
	{name: "experimental-initial-corrupt-check", gate: initialCorruptCheck},
	{name: "experimental-max-learners", successor: "max-learners"},
	{name: "experimental-memory-mlock", successor: "memory-mlock"},
	{name: "experimental-peer-skip-client-san-verification", successor: "peer-skip-client-san-verification"},
	{name: "experimental-snapshot-catchup-entries", successor: "snapshot-catchup-entries"},
	{name: "experimental-stop-grpc-service-on-defrag", gate: "StopGRPCServiceOnDefrag"},
	{name: "experimental-txn-mode-write-with-shared-buffer", gate: "TxnModeWriteWithSharedBuffer"},
	{name: "experimental-warning-apply-duration", successor: "warning-apply-duration"},
	{name: "experimental-warning-unary-request-duration", successor: "warning-unary-request-duration"},
	{name: "experimental-watch-progress-notify-interval", successor: "watch-progress-notify-interval"},
	{name: "force", reason: whyIgnored},
	{name: "log-output", successor: "log-outputs"},
	{name: "log-package-levels", reason: "--log-level applies to all packages", needsValue: true},
	{name: "max-result-buffer", reason: whyIgnored},
	{name: "max-retry-attempts", reason: whyIgnored},
	{name: "next-cluster-version-compatible", reason: "the store is not downgraded in place"},
	{name: "peer-election-timeout", reason: whyIgnored},
	{name: "peer-heartbeat-interval", reason: whyIgnored},
	{name: "proxy", reason: whyNoProxy, needsValue: true, allowedValues: []string{"off", "false"}},
	{name: "proxy-dial-timeout", reason: whyNoV2Proxy, needsValue: true},
	{name: "proxy-failure-wait", reason: whyNoV2Proxy, needsValue: true},
	{name: "proxy-read-timeout", reason: whyNoV2Proxy, needsValue: true},
	{name: "proxy-refresh-interval", reason: whyNoV2Proxy, needsValue: true},
	{name: "proxy-write-timeout", reason: whyNoV2Proxy, needsValue: true},
	{name: "retry-interval", reason: whyIgnored},
	{name: "snapshot", reason: whyIgnored},
	{name: "test.coverprofile", reason: whyIgnored},
	{name: "test.outputdir", reason: whyIgnored},
	{name: "v", reason: whyIgnored},
	{name: "vv", reason: whyIgnored},
}

// ObsoleteOptions handles etcd's obsolete flags, and collects warnings and errors about their use.
type ObsoleteOptions struct {
	// fs contains all of the server's flags, not only the obsolete ones. It is nil until AddFlags is called.
	fs       *pflag.FlagSet
	warnings []string
	errs     []error
}

// AddFlags adds obsoleteFlags to fs, hidden from --help and /flagz. fs must already contain all other flags.
func (o *ObsoleteOptions) AddFlags(fs *pflag.FlagSet) {
	o.fs = fs
	for _, f := range obsoleteFlags {
		value := &obsoleteValue{kind: "string"}
		name, _, fixed := strings.Cut(f.successor, "=")
		switch {
		case f.gate != "" || fixed:
			value.kind = "bool"
		case f.successor != "":
			value.kind = fs.Lookup(name).Value.Type()
		}
		flag := fs.VarPF(value, f.name, "", f.effect())
		flag.Hidden = true
		if value.kind == "bool" || (f.successor == "" && !f.needsValue) {
			flag.NoOptDefVal = "true"
		}
	}
}

// effect describes what the flag does in Pebbledash.
func (f *obsoleteFlag) effect() string {
	switch name, _, fixed := strings.Cut(f.successor, "="); {
	case fixed:
		return "is equivalent to --" + f.successor + " if it is true, and has no effect otherwise; see --" + name
	case f.successor != "":
		return "is now called --" + f.successor
	case f.gate != "":
		return "is now called --feature-gates=" + f.gate + "=true"
	case f.allowedValues != nil:
		return "has no effect if it is set to " + f.allowedValues[0] + "; other modes are refused: " + f.reason
	}
	return "has no effect: " + f.reason
}

// Complete passes each obsolete flag's value to the flag's successor. Setting both a flag and its successor is an error
// in etcd 3.6. Here it causes only a warning, because an earlier Pebbledash release (commit c6eac26) allowed it.
func (o *ObsoleteOptions) Complete() {
	if o.fs == nil {
		return
	}
	for _, f := range obsoleteFlags {
		if flag := o.fs.Lookup(f.name); flag.Changed {
			o.warnings = append(o.warnings, "--"+f.name+" "+f.effect())
			if successor := o.fs.Lookup(f.successor); successor != nil && successor.Changed {
				o.warnings = append(o.warnings, "--"+f.name+" overrides the value of --"+f.successor+"; remove one of them")
			}
			if err := o.setSuccessor(f, flag.Value.String()); err != nil {
				o.errs = append(o.errs, fmt.Errorf("--%s: %w", f.name, err))
			}
		}
	}
}

func (o *ObsoleteOptions) setSuccessor(f obsoleteFlag, value string) error {
	switch name, fixed, isFixed := strings.Cut(f.successor, "="); {
	case f.allowedValues != nil && !slices.Contains(f.allowedValues, strings.ToLower(value)):
		return fmt.Errorf("%s is not supported: %s", value, f.reason)
	case isFixed && value != "true":
		return nil
	case isFixed:
		return o.fs.Set(name, fixed)
	case f.successor != "":
		return o.fs.Set(name, value)
	case f.gate != "":
		return o.fs.Set("feature-gates", f.gate+"="+value)
	}
	return nil
}

// Validate returns an error for each problem that Complete found in these options.
func (o *ObsoleteOptions) Validate() []error { return o.errs }

func (o *ObsoleteOptions) applyTo(c *CompletedConfig) { c.Warnings = append(o.warnings, c.Warnings...) }

// obsoleteValue implements pflag.Value for an obsolete flag. It holds the flag's text and the name of its type.
type obsoleteValue struct{ text, kind string }

// Set implements pflag.Value. It validates only booleans. Other values are validated when ObsoleteOptions.Complete
// copies them to the successor flag.
func (v *obsoleteValue) Set(s string) error {
	v.text = s
	if v.kind != "bool" {
		return nil
	}
	set, err := strconv.ParseBool(s)
	v.text = strconv.FormatBool(set)
	return err
}

// String implements pflag.Value.
func (v *obsoleteValue) String() string { return v.text }

// Type implements pflag.Value.
func (v *obsoleteValue) Type() string { return v.kind }
