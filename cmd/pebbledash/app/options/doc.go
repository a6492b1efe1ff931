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
// Nothing here touches the disk or the network.
//
// # Files
//
//	options.go, config.go     the list of sections, and the finished configuration
//	args.go, env.go, file.go  single-dash flags, ETCD_ variables, and the configuration file
//	explain.go, suggest.go    error messages and suggestions for mistyped flags
//	list.go, urls.go          flag types for lists and URLs
//	resources.go              warnings about the names of resources in flags
//
//	member.go                 the member's name, data directory, peer listeners and raft timing
//	cluster.go, discovery.go  the initial cluster, membership rules, and discovery
//	groups.go                 raft groups: their resources, listeners and quotas
//	client.go, http.go        client listeners, gRPC settings, the JSON API and CORS
//	limits.go                 limits on concurrent requests
//	watchcache.go             the watch cache and its sizes
//	storage.go                raft log length, quota, automatic compaction, and Pebble's memory
//	history.go                retention and size of the history
//	corruption.go             corruption checks and etcd's feature gates
//	tls.go                    TLS for clients and peers
//	auth.go                   authentication tokens and password hashing
//	monitoring.go             metrics, profiles, the operators' API, console and audit webhook
//	tracing.go, logging.go    traces, and the log's level, format and outputs
//	noop.go                   etcd's flags without effect here, each with the reason
//	obsolete.go               flags of older etcd versions, and their successors
//	global.go                 --config-file, --version and --help
package options
