package options

import (
	"fmt"
	"time"

	"github.com/spf13/pflag"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/flagforms"
)

// noopFlag is a flag that has no effect. It is accepted so that existing configurations, mostly those of etcd, still work.
type noopFlag struct {
	name string
	// defaultValue is the flag's default, which is etcd's for a flag of etcd. Its Go type determines the type of the flag.
	defaultValue any
	// reason explains why the flag has no effect. In messages, this text follows a colon.
	reason string
}

const (
	whyBolt  = "the data is in Pebble, not in bbolt"
	whyPeers = "members use pings to detect broken connections"
)

// noopFlags is sorted by name.
var noopFlags = []noopFlag{
	{name: "backend-batch-interval", defaultValue: time.Duration(0), reason: whyBolt},
	{name: "backend-batch-limit", defaultValue: 0, reason: whyBolt},
	{name: "backend-bbolt-freelist-type", defaultValue: "map", reason: whyBolt},
	{name: "bootstrap-defrag-threshold-megabytes", defaultValue: uint(0), reason: "there is nothing to defragment"},
	{name: "compaction-batch-limit", defaultValue: 1000, reason: "a compaction deletes in the background, and chooses its own batch size"},
	{name: "compaction-sleep-interval", defaultValue: 10 * time.Millisecond, reason: "compaction runs in the background " +
		"and gives priority to requests"},
	{name: "discovery-fallback", defaultValue: "exit", reason: "it applies only to --discovery, which is not supported"},
	{name: "discovery-proxy", defaultValue: "", reason: "it applies only to --discovery, which is not supported"},
	{name: "downgrade-check-time", defaultValue: 5 * time.Second, reason: "the store is not downgraded in place"},
	{name: "grpc-transport", defaultValue: "pebbledash", reason: "there is one gRPC server"},
	{name: "max-snapshots", defaultValue: uint(5), reason: "there are no snapshot files"},
	{name: "max-wals", defaultValue: uint(5), reason: "--snapshot-count decides when a log is truncated"},
	{name: "memory-mlock", defaultValue: false, reason: "no data file is mapped into memory"},
	{name: "raft-read-timeout", defaultValue: 5 * time.Second, reason: whyPeers},
	{name: "raft-write-timeout", defaultValue: 5 * time.Second, reason: whyPeers},
	{name: "socket-reuse-address", defaultValue: false, reason: "Go sets this option on every listener"},
	{name: "socket-reuse-port", defaultValue: false, reason: "a second process cannot open the data directory"},
	{name: "unsafe-no-fsync", defaultValue: false, reason: "acknowledged writes are always durable"},
	{name: "v2-deprecation", defaultValue: "write-only", reason: "there is no v2 store"},

	{name: "warning-apply-duration", defaultValue: 100 * time.Millisecond, reason: "use " +
		"--warning-unary-request-duration to log slow requests"},
}

// NoopOptions holds the values of the flags that are accepted but have no effect. [noopFlags] lists those flags.
type NoopOptions struct {
	// fs is nil if AddFlags was not called.
	fs *pflag.FlagSet
}

// AddFlags registers the flags for these options with fs.
func (o *NoopOptions) AddFlags(fs *pflag.FlagSet) {
	o.fs = fs
	for _, f := range noopFlags {
		usage := "No effect: " + f.reason + "."
		switch standard := f.defaultValue.(type) {
		case bool:
			fs.Bool(f.name, standard, usage)
		case int:
			fs.Int(f.name, standard, usage)
		case uint:
			fs.Uint(f.name, standard, usage)
		case string:
			fs.String(f.name, standard, usage)
		case time.Duration:
			fs.Duration(f.name, standard, usage)
		default:
			panic(fmt.Sprintf("options: the default of --%s has unsupported type %T", f.name, standard))
		}
	}
}

func (o *NoopOptions) applyTo(c *CompletedConfig) {
	if o.fs == nil {
		return
	}
	for _, f := range noopFlags {
		if flag := o.fs.Lookup(f.name); flag.Changed && !flagforms.HasDefault(flag) {
			c.Warnings = append(c.Warnings, fmt.Sprintf("--%s has no effect: %s", f.name, f.reason))
		}
	}
}
