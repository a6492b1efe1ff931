// Package options turns the command line, the ETCD_ variables or a configuration file into a [CompletedConfig]. The
// flags have etcd's names, defaults and meanings, so a manifest for etcd works unchanged.
//
// The flags are grouped by topic into sections, such as TLS or storage, with one file for each section. A section
// defines its flags, fills in missing values, checks the values, and copies them into the configuration.
//
// A caller uses the package in this order:
//
//	o := options.New()
//	o.Flags() ... parse ...      parses the command line
//	options.ApplyEnv(...)        sets the remaining flags from ETCD_ variables
//	c := o.Complete(flagWasSet)  fills in missing values
//	c.Validate()                 reports all errors at once
//	c.Config()                   returns the finished configuration
//
// cmd/pebbledash/internal/flagforms gives the flags their units, and decides what a repeat means.
//
// Nothing here touches the disk or the network.
//
// # Files
//
//	options.go     the list of sections, the secret flags, and the check of all listeners together
//	config.go      the finished configuration
//	args.go        long flags with a single dash
//	env.go         ETCD_ variables
//	file.go        the configuration file
//	explain.go     error messages for flags that cannot be parsed
//	foretcd.go     the flags and values that etcd would refuse
//	suggest.go     the nearest match for a mistyped name
//	list.go        the flag type for lists of strings
//	ambiguous.go   the lists that etcd reads differently, and that are refused
//	urls.go        the flag type for URLs, and their socket addresses
//	resources.go   warnings about the names of resources in flags
//
//	member.go      the member's name, data directory, peer listeners and raft timing
//	cluster.go     the initial cluster, advertised peer URLs, and membership rules
//	discovery.go   discovery through DNS or a discovery service
//	groups.go      raft groups: their resources, listen URLs, leaders and quotas
//	client.go      client listeners, request sizes, keepalive and other gRPC settings
//	http.go        the JSON API, CORS, and accepted host names
//	limits.go      limits on concurrent requests
//	watchcache.go  the watch cache and its sizes
//	storage.go     raft log length, quota, automatic compaction, and Pebble's memory
//	history.go     retention and size of the history
//	corruption.go  corruption checks, and etcd's feature gates, including the source address for peers
//	tls.go         SecurityOptions: TLS for clients and peers
//	auth.go        authentication tokens and password hashing
//	monitoring.go  metrics, profiles, the operators' API, console and audit webhook
//	tracing.go     the collector and sampling rate of traces
//	logging.go     the log's level, format, outputs and rotation
//	noop.go        etcd's flags without effect here, each with the reason
//	obsolete.go    flags of older etcd versions, and their successors
//	global.go      the command's own flags: --config-file, --version and --help
//	paths.go       where --wal-dir lies in relation to --data-dir
package options
