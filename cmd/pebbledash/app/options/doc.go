// Package options turns the command line and the ETCD_ variables into a
// [CompletedConfig]. The flags are etcd's: same names, same defaults, same
// meaning, so that a manifest written for etcd works here unchanged; a flag of etcd
// that has no effect here says why (inherited.go).
//
// Flags come in sections, one section a file. A section adds its flags, fills
// in what follows from other flags (Complete), finds what is wrong (Validate),
// and writes its part of the configuration (applyTo). The order is
//
//	o := options.New()
//	o.Flags() ... parse ...      the command line
//	options.ApplyEnv(...)        the environment, for flags not given
//	c := o.Complete(flagWasSet)
//	c.Validate()                 everything that is wrong, at once
//	c.Config()
//
// Nothing here touches the disk or the network.
package options
