package options

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/pflag"
)

// former is a flag that etcd 3.4, 3.5 or 3.6 has but 3.7 lacks, or that every etcd ignores. It is accepted as a flag,
// an environment variable and a configuration key. If a newer flag has replaced it, then setting it sets that newer
// flag, which is called its successor.
type former struct {
	name string
	// The field "now" holds the name of the successor, optionally followed by "=" and a fixed value for the successor.
	now string
	// gate is the feature gate that has replaced this boolean flag.
	gate string
	// The field "why" gives the reason that no flag or feature gate has replaced this flag. It is worded as the end of
	// a sentence.
	why string
	// The field "text" applies to a flag without a successor. If it is set, the flag requires a value. Otherwise the
	// value is optional.
	text bool
	// The field "only" holds the accepted values, starting with etcd's default. If it is empty, any value is accepted.
	only []string
}

const (
	whyIgnored = "etcd has ignored it since 2.0"
	whyNoV2    = "there is no v2 API; clients speak v3"
	whyNoProxy = "a member is not a proxy; run etcd's own (etcd grpc-proxy start --endpoints=...)"
	whyNoTimes = "there is no v2 proxy"
)

// formerFlags is sorted by name.
var formerFlags = []former{
	{name: "cluster-active-size", why: whyIgnored},
	{name: "cluster-remove-delay", why: whyIgnored},
	{name: "cluster-sync-interval", why: whyIgnored},
	{name: "config", why: whyIgnored + "; the configuration file is --config-file"},
	{name: "debug", now: "log-level=debug"},
	{name: "enable-v2", why: whyNoV2},
	{name: "experimental-backend-bbolt-freelist-type", now: "backend-bbolt-freelist-type"},
	{name: "experimental-bootstrap-defrag-threshold-megabytes", now: "bootstrap-defrag-threshold-megabytes"},
	{name: "experimental-compact-hash-check-enabled", gate: compactHashCheck},
	{name: "experimental-compact-hash-check-time", now: "compact-hash-check-time"},
	{name: "experimental-compaction-batch-limit", now: "compaction-batch-limit"},
	{name: "experimental-compaction-sleep-interval", now: "compaction-sleep-interval"},
	{name: "experimental-corrupt-check-time", now: "corrupt-check-time"},
	{name: "experimental-distributed-tracing-address", now: "distributed-tracing-address"},
	{name: "experimental-distributed-tracing-instance-id", now: "distributed-tracing-instance-id"},
	{name: "experimental-distributed-tracing-sampling-rate", now: "distributed-tracing-sampling-rate"},
	{name: "experimental-distributed-tracing-service-name", now: "distributed-tracing-service-name"},
	{name: "experimental-downgrade-check-time", now: "downgrade-check-time"},
	{name: "experimental-enable-distributed-tracing", now: "enable-distributed-tracing"},
	{name: "experimental-enable-lease-checkpoint", gate: "LeaseCheckpoint"},
	{name: "experimental-enable-lease-checkpoint-persist", gate: "LeaseCheckpointPersist"},
	{name: "experimental-enable-v2v3", why: whyNoV2, text: true},
	{name: "experimental-initial-corrupt-check", gate: initialCorruptCheck},
	{name: "experimental-max-learners", now: "max-learners"},
	{name: "experimental-memory-mlock", now: "memory-mlock"},
	{name: "experimental-peer-skip-client-san-verification", now: "peer-skip-client-san-verification"},
	{name: "experimental-snapshot-catchup-entries", now: "snapshot-catchup-entries"},
	{name: "experimental-stop-grpc-service-on-defrag", gate: "StopGRPCServiceOnDefrag"},
	{name: "experimental-txn-mode-write-with-shared-buffer", gate: "TxnModeWriteWithSharedBuffer"},
	{name: "experimental-warning-apply-duration", now: "warning-apply-duration"},
	{name: "experimental-warning-unary-request-duration", now: "warning-unary-request-duration"},
	{name: "experimental-watch-progress-notify-interval", now: "watch-progress-notify-interval"},
	{name: "force", why: whyIgnored},
	{name: "log-output", now: "log-outputs"},
	{name: "log-package-levels", why: "--log-level applies to all packages", text: true},
	{name: "max-result-buffer", why: whyIgnored},
	{name: "max-retry-attempts", why: whyIgnored},
	{name: "next-cluster-version-compatible", why: "the store is not downgraded in place"},
	{name: "peer-election-timeout", why: whyIgnored},
	{name: "peer-heartbeat-interval", why: whyIgnored},
	{name: "proxy", why: whyNoProxy, text: true, only: []string{"off", "false"}},
	{name: "proxy-dial-timeout", why: whyNoTimes, text: true},
	{name: "proxy-failure-wait", why: whyNoTimes, text: true},
	{name: "proxy-read-timeout", why: whyNoTimes, text: true},
	{name: "proxy-refresh-interval", why: whyNoTimes, text: true},
	{name: "proxy-write-timeout", why: whyNoTimes, text: true},
	{name: "retry-interval", why: whyIgnored},
	{name: "snapshot", why: whyIgnored},
	{name: "test.coverprofile", why: whyIgnored},
	{name: "test.outputdir", why: whyIgnored},
	{name: "v", why: whyIgnored},
	{name: "vv", why: whyIgnored},
}

// FormerOptions are the values of formerFlags.
type FormerOptions struct {
	// fs contains all flags, not only the former ones. It is nil until AddFlags is called.
	fs       *pflag.FlagSet
	warnings []string
	errs     []error
}

// AddFlags adds formerFlags to fs, which must already contain all other flags. The former flags belong to no
// section, so --help and /flagz do not show them.
func (o *FormerOptions) AddFlags(fs *pflag.FlagSet) {
	o.fs = fs
	for _, f := range formerFlags {
		value := &formerValue{kind: "string"}
		name, _, fixed := strings.Cut(f.now, "=")
		switch {
		case f.gate != "" || fixed:
			value.kind = "bool"
		case f.now != "":
			value.kind = fs.Lookup(name).Value.Type()
		}
		flag := fs.VarPF(value, f.name, "", f.effect())
		flag.Hidden = true
		if value.kind == "bool" || f.now == "" && !f.text {
			flag.NoOptDefVal = "true"
		}
	}
}

// effect describes what the flag does in Pebbledash.
func (f *former) effect() string {
	switch name, _, fixed := strings.Cut(f.now, "="); {
	case fixed:
		return "is now --" + f.now + " if it is true, and has no effect otherwise; see --" + name
	case f.now != "":
		return "is now called --" + f.now
	case f.gate != "":
		return "is now called --feature-gates=" + f.gate + "=true"
	case f.only != nil:
		return "has no effect if it is " + f.only[0] + ", and is refused otherwise: " + f.why
	}
	return "has no effect: " + f.why
}

// Complete copies the value of each former flag to its successor. If both were given, the former flag wins, as in
// etcd 3.6.
func (o *FormerOptions) Complete() {
	if o.fs == nil {
		return
	}
	for _, f := range formerFlags {
		if flag := o.fs.Lookup(f.name); flag.Changed {
			o.warnings = append(o.warnings, "--"+f.name+" "+f.effect())
			if err := o.setSuccessor(f, flag.Value.String()); err != nil {
				o.errs = append(o.errs, fmt.Errorf("--%s: %w", f.name, err))
			}
		}
	}
}

func (o *FormerOptions) setSuccessor(f former, value string) error {
	switch name, fixed, isFixed := strings.Cut(f.now, "="); {
	case f.only != nil && !slices.Contains(f.only, strings.ToLower(value)):
		return fmt.Errorf("%s is not supported: %s", value, f.why)
	case isFixed && value != "true":
		return nil
	case isFixed:
		return o.fs.Set(name, fixed)
	case f.now != "":
		return o.fs.Set(name, value)
	case f.gate != "":
		gates := o.fs.Lookup("feature-gates").Value
		return o.fs.Set("feature-gates", strings.TrimPrefix(gates.String()+","+f.gate+"="+value, ","))
	}
	return nil
}

// Validate returns all errors.
func (o *FormerOptions) Validate() []error { return o.errs }

func (o *FormerOptions) applyTo(c *CompletedConfig) { c.Warnings = append(o.warnings, c.Warnings...) }

// formerValue implements pflag.Value for a former flag. It holds the flag's text and the name of its type.
type formerValue struct{ text, kind string }

// Set implements pflag.Value. It validates only boolean values. Other values are validated later, when they are copied
// to the flag that has replaced this one.
func (v *formerValue) Set(s string) error {
	v.text = s
	if v.kind != "bool" {
		return nil
	}
	set, err := strconv.ParseBool(s)
	v.text = strconv.FormatBool(set)
	return err
}

// String implements pflag.Value.
func (v *formerValue) String() string { return v.text }

// Type implements pflag.Value.
func (v *formerValue) Type() string { return v.kind }
