// Package options turns the command line and the ETCD_ variables into a [CompletedConfig]. The
// flags have etcd's names, defaults and meanings, so a manifest for etcd works unchanged. The flags
// of etcd that have no effect here are in noop.go, each with the reason.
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
package options
