// Package options turns the command line, the ETCD_ variables or a configuration file into a [CompletedConfig]. The
// flags have etcd's names, defaults and meanings, so a manifest for etcd works unchanged.
//
// Each section of flags has a file. A section adds its flags, derives missing values (Complete),
// checks them (Validate), and writes its part of the configuration (applyTo). The order is
//
//	o := options.New()
//	o.Flags() ... parse ...      the command line
//	options.ApplyEnv(...)        the environment, for flags not given
//	c := o.Complete(flagWasSet)
//	c.Validate()                 all errors at once
//	c.Config()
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
