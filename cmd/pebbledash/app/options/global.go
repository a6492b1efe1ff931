package options

import "github.com/spf13/pflag"

// GlobalOptions holds --config-file, --version and --help. Of these, only --config-file can also be set by an
// environment variable.
type GlobalOptions struct {
	ConfigFile string
	Version    bool
}

// AddFlags adds --config-file, --version and --help to fs.
func (o *GlobalOptions) AddFlags(fs *pflag.FlagSet) {
	fs.StringVar(&o.ConfigFile, ConfigFileFlag, o.ConfigFile,
		"Configuration file in YAML, as in etcd. All other flags and variables are then ignored.")
	fs.BoolVar(&o.Version, "version", o.Version, "Print the version and exit.")
	fs.BoolP("help", "h", false, "Print this help and exit.") // Cobra reads this flag.
}

// isCommandFlag reports whether a flag belongs to [GlobalOptions]. The configuration file cannot set such a flag.
func isCommandFlag(name string) bool {
	return name == ConfigFileFlag || name == "version" || name == "help"
}
