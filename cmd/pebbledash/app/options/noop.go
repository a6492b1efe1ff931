package options

import (
	"fmt"
	"time"

	"github.com/spf13/pflag"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/flagforms"
)

// noopFlag is a flag of etcd that has no effect here. It is accepted so that existing etcd configurations still
// work.
type noopFlag struct {
	name string
	// etcdDefault is etcd's default value. Its Go type determines the type of the flag.
	etcdDefault any
	// reason explains why the flag has no effect. In messages, this text follows a colon.
	reason string
}

const (
	whyBolt  = "the data is in Pebble, not in bbolt"
	whyPeers = "members use pings to detect broken connections"
)

// noopFlags is sorted by name.
var noopFlags = []noopFlag{
	{name: "backend-batch-interval", etcdDefault: time.Duration(0), reason: whyBolt},
	{name: "backend-batch-limit", etcdDefault: 0, reason: whyBolt},
	{name: "backend-bbolt-freelist-type", etcdDefault: "map", reason: whyBolt},
	{name: "bootstrap-defrag-threshold-megabytes", etcdDefault: uint(0), reason: "there is nothing to defragment"},
	{name: "compaction-batch-limit", etcdDefault: 1000, reason: "a compaction deletes in the background, and chooses its own batch size"},
	{name: "compaction-sleep-interval", etcdDefault: 10 * time.Millisecond, reason: "compaction runs in the background " +
		"and gives priority to requests"},
	{name: "discovery-fallback", etcdDefault: "exit", reason: "it applies only to --discovery, which is not supported"},
	{name: "discovery-proxy", etcdDefault: "", reason: "it applies only to --discovery, which is not supported"},
	{name: "downgrade-check-time", etcdDefault: 5 * time.Second, reason: "the store is not downgraded in place"},
	{name: "max-snapshots", etcdDefault: uint(5), reason: "there are no snapshot files"},
	{name: "max-wals", etcdDefault: uint(5), reason: "--snapshot-count decides when a log is truncated"},
	{name: "memory-mlock", etcdDefault: false, reason: "no data file is mapped into memory"},
	{name: "raft-read-timeout", etcdDefault: 5 * time.Second, reason: whyPeers},
	{name: "raft-write-timeout", etcdDefault: 5 * time.Second, reason: whyPeers},
	{name: "socket-reuse-address", etcdDefault: false, reason: "Go sets this option on every listener"},
	{name: "socket-reuse-port", etcdDefault: false, reason: "a second process cannot open the data directory"},
	{name: "unsafe-no-fsync", etcdDefault: false, reason: "acknowledged writes are always durable"},
	{name: "v2-deprecation", etcdDefault: "write-only", reason: "there is no v2 store"},

	{name: "warning-apply-duration", etcdDefault: 100 * time.Millisecond, reason: "use " +
		"--warning-unary-request-duration to log slow requests"},
}

// NoopOptions holds the values of the etcd flags that are accepted but have no effect. [noopFlags] lists those flags.
type NoopOptions struct {
	// fs is nil if AddFlags was not called.
	fs *pflag.FlagSet
}

// AddFlags registers the flags for these options with fs.
func (o *NoopOptions) AddFlags(fs *pflag.FlagSet) {
	o.fs = fs
	for _, f := range noopFlags {
		usage := "No effect: " + f.reason + "."
		switch standard := f.etcdDefault.(type) {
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
