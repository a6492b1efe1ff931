package cli

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/connect"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/subcommand"
	"github.com/pebbledash/pebbledash/gateway/migrate"
)

// destinationFlags name the new cluster of a migration: with --to and its relatives, or with etcdctl's flags and variables.
type destinationFlags struct {
	to     sideFlags
	client connect.ClientFlags
}

func (f *destinationFlags) add(fs *pflag.FlagSet) {
	f.to.add(fs, "to", "the Pebbledash to migrate to (the same as --endpoints)")
	f.client.Add(fs)
}

// endpoint returns the new cluster. It may prompt for a password.
func (f *destinationFlags) endpoint(cmd *cobra.Command, environ []string) (e migrate.Endpoint, err error) {
	fs := cmd.Flags()
	to := f.to
	if !fs.Changed("to") {
		to.urls = f.client.Endpoints
	}
	// Check the flags of --to first, so that the errors have their names.
	if _, err := to.endpoint(); err != nil {
		return e, err
	}
	for _, name := range []string{"endpoints", "cacert", "cert", "key", "insecure-skip-tls-verify", "user"} {
		own := fs.Lookup(strings.TrimSuffix("to-"+name, "-endpoints"))
		switch {
		case !own.Changed:
		case fs.Changed(name):
			return e, subcommand.UsageError{Err: fmt.Errorf("--%s and --%s mean the same; set only one of them", own.Name, name)}
		case name == "user":
			environ = withoutVariables(environ, "USER", "PASSWORD")
		case name == "endpoints":
			err = cmp.Or(err, fs.Set(name, strings.Join(to.urls, ",")))
		default:
			err = cmp.Or(err, fs.Set(name, own.Value.String()))
		}
	}
	if err != nil {
		return e, err
	}
	if named, _ := subcommand.LookupEnv(environ, connect.ClientEnv+"ENDPOINTS"); named != "" && !fs.Changed("endpoints") {
		fmt.Fprintf(cmd.ErrOrStderr(), "note: the new cluster is at $%sENDPOINTS\n", connect.ClientEnv)
	}
	if fs.Changed("to") && slices.ContainsFunc(to.urls, isPlainURL) {
		environ = withoutVariables(environ, "CACERT", "CERT", "KEY", "TLS_SERVER_NAME", "INSECURE_SKIP_TLS_VERIFY")
	}
	cfg, err := f.client.Config(cmd, environ)
	if err != nil {
		return e, err
	}
	to.setAccess(&f.client.Access)
	e, err = to.endpoint()
	if to.user == "" {
		e.User = cfg.User
		e.Password = cfg.Password
	}
	if cfg.TimeoutCoversLookup {
		e.DialTimeout = cfg.DialTimeout
	}
	return e, err
}

// withoutVariables returns environ without some of etcdctl's variables. An empty name stands for all of them.
func withoutVariables(environ []string, names ...string) []string {
	return slices.DeleteFunc(slices.Clone(environ), func(e string) bool {
		name, _, _ := strings.Cut(e, "=")
		name, isClients := strings.CutPrefix(name, connect.ClientEnv)
		return isClients && (slices.Contains(names, name) || slices.Contains(names, ""))
	})
}

// completeSource fills in the certificates of the old cluster. It returns the variables that are left for the new one.
//
// etcdctl's variables describe one cluster. That is the old one if their endpoints are in --from.
func (f *migrateFlags) completeSource(cmd *cobra.Command, environ []string) ([]string, error) {
	from := &f.from
	variable := func(name string) string {
		value, _ := subcommand.LookupEnv(environ, connect.ClientEnv+name)
		return value
	}
	isSource := func(endpoint string) bool {
		return slices.ContainsFunc(from.urls, func(u string) bool { return hostOf(u) == hostOf(strings.TrimSpace(endpoint)) })
	}
	rest := environ
	access := connect.Access{Endpoints: from.urls}
	if slices.ContainsFunc(strings.Split(variable("ENDPOINTS"), ","), isSource) {
		fmt.Fprintf(cmd.ErrOrStderr(), "note: $%sENDPOINTS is in --from, so etcdctl's variables apply to the old cluster\n", connect.ClientEnv)
		rest = withoutVariables(environ, "")
		access.CAFile = variable("CACERT")
		access.CertFile = variable("CERT")
		access.KeyFile = variable("KEY")
		access.ServerName = variable("TLS_SERVER_NAME")
		login := variable("USER")
		if login != "" && variable("PASSWORD") != "" {
			login += ":" + variable("PASSWORD")
		}
		from.user = cmp.Or(from.user, login)
	}
	if from.hasTLSFlags() || slices.ContainsFunc(from.urls, isPlainURL) {
		return rest, nil
	}
	// The clusters of --from-overrides get the same certificates, and may be elsewhere.
	if len(f.resources.overrides) == 0 {
		if err := access.AddLocalCertificates(cmd); err != nil {
			return nil, fmt.Errorf("--from: %w, as --from-cacert, --from-cert and --from-key", err)
		}
	}
	from.setAccess(&access)
	return rest, nil
}
