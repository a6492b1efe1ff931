package connect

import (
	"cmp"
	"crypto/tls"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"golang.org/x/term"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/app/options"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/display"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/subcommand"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/preflight"
	"github.com/pebbledash/pebbledash/gateway/dial"
	"github.com/pebbledash/pebbledash/pkg/pemfile"
)

// ClientFlags are etcdctl's flags for endpoints and credentials.
type ClientFlags struct {
	Access
	// Target is the server that Config looks for on this machine, if no endpoint is named.
	Target Target
	// PrefersMirror is set if the command only reads, and may do so from a mirror that runs beside its source.
	PrefersMirror bool
	// IsLocal is set if the endpoints come from the settings of a server on this machine.
	IsLocal bool

	user, password string
	dialTimeout    time.Duration
}

// ClientEnv is the prefix of etcdctl's environment variables.
const ClientEnv = "ETCDCTL_"

// Add registers the flags.
func (f *ClientFlags) Add(to *pflag.FlagSet) {
	fs := pflag.NewFlagSet("", pflag.ContinueOnError)
	options.ListVar(fs, &f.Endpoints, "endpoints", []string{"127.0.0.1:2379"}, "Endpoints of members, comma-separated. The first one that answers is used. "+
		"Without the flag, the command looks for a server on this machine, and for its certificates.")
	fs.StringVar(&f.CAFile, "cacert", "", "Certificate authorities that verify the server.")
	fs.StringVar(&f.CertFile, "cert", "", "Client certificate.")
	fs.StringVar(&f.KeyFile, "key", "", "Key of --cert.")
	fs.StringVar(&f.ServerName, "tls-server-name", "", "Name in the server's certificate, if it differs from the endpoint's.")
	fs.BoolVar(&f.SkipsVerify, "insecure-skip-tls-verify", false, "Do not verify the server's certificate. For tests only.")
	fs.StringVar(&f.user, "user", "", "User, as name[:password]. Prompts for the password if none is given.")
	fs.StringVar(&f.password, "password", "", "Password of --user, unless it is given as name:password.")
	fs.DurationVar(&f.dialTimeout, "dial-timeout", 5*time.Second, "Timeout for connecting to an endpoint. Without the flag, "+
		"the lookup of its name gets up to a minute more.")
	fs.VisitAll(func(flag *pflag.Flag) {
		flag.Usage += " [$" + ClientEnv + EnvName(flag.Name) + "]"
	})
	to.AddFlagSet(fs)
}

// EnvName returns the name of a flag's environment variable.
func EnvName(flag string) string { return strings.ToUpper(strings.ReplaceAll(flag, "-", "_")) }

// clientFlagsFromEnv sets the client flags from the ETCDCTL_ variables. A flag on the command line takes precedence.
func clientFlagsFromEnv(flags *pflag.FlagSet, environ []string) error {
	envFlags := pflag.NewFlagSet("", pflag.ContinueOnError)
	new(ClientFlags).Add(envFlags)
	var errs []error
	envFlags.VisitAll(func(flag *pflag.Flag) {
		prefix := ClientEnv + EnvName(flag.Name) + "="
		for _, e := range environ {
			if value, ok := strings.CutPrefix(e, prefix); ok && value != "" && !flags.Changed(flag.Name) {
				if err := flags.Set(flag.Name, value); err != nil {
					errs = append(errs, subcommand.UsageError{Err: fmt.Errorf("%s: %w", strings.TrimSuffix(prefix, "="), err)})
				}
			}
		}
	})
	return errors.Join(errs...)
}

// Config returns the configuration that the flags and the ETCDCTL_ variables describe. Where they say nothing, the
// member on this machine counts, and Config says so on standard error. It may prompt for a password.
func (f *ClientFlags) Config(cmd *cobra.Command, environ []string) (dial.Config, error) {
	if err := clientFlagsFromEnv(cmd.Flags(), environ); err != nil {
		return dial.Config{}, err
	}
	if f.dialTimeout <= 0 {
		return dial.Config{}, subcommand.UsageError{Err: errors.New("--dial-timeout must be positive")}
	}
	if inEnv, _ := subcommand.LookupEnv(environ, ClientEnv+"PASSWORD"); f.user == "" && f.password != "" && f.password != inEnv {
		return dial.Config{}, subcommand.UsageError{Err: errors.New("--password needs --user")}
	}
	var err error
	switch {
	case f.IsLocal:
	case cmd.Flags().Changed("endpoints"):
		err = f.AddLocalCertificates(cmd)
	default:
		err = f.useLocal(cmd)
	}
	if err != nil {
		return dial.Config{}, err
	}
	cfg := dial.Config{Endpoints: f.Endpoints, DialTimeout: f.dialTimeout, TimeoutCoversLookup: cmd.Flags().Changed("dial-timeout")}
	if cfg.TLS, err = f.TLS(); err != nil {
		return cfg, err
	}
	cfg.User = f.user
	cfg.Password = f.password
	if f.user == "" || f.password != "" {
		return cfg, nil
	}
	var isSet bool
	if cfg.User, cfg.Password, isSet = strings.Cut(f.user, ":"); isSet {
		return cfg, nil
	}
	stdin, ok := cmd.InOrStdin().(*os.File)
	if !ok || !display.IsTerminal(stdin) {
		return cfg, subcommand.UsageError{Err: fmt.Errorf("--user=%s has no password: set --password, or use --user=name:password", f.user)}
	}
	fd := int(stdin.Fd())
	state, err := term.GetState(fd)
	if err = cmp.Or(err, cmd.Context().Err()); err != nil {
		return cfg, err
	}
	// ReadPassword turns off the terminal's echo, and turns it on again only when it returns. ReadPassword does not
	// return on Ctrl-C, so restore the terminal here.
	defer func() { _ = term.Restore(fd, state) }()
	fmt.Fprint(cmd.ErrOrStderr(), "Password: ")
	cfg.Password, err = display.AwaitInput(cmd.Context(), func() (string, error) {
		password, err := term.ReadPassword(fd)
		return string(password), err
	})
	fmt.Fprintln(cmd.ErrOrStderr())
	return cfg, err
}

// TLS returns the TLS configuration that the flags describe, or nil if no TLS flag is set.
func (f *ClientFlags) TLS() (*tls.Config, error) {
	if (f.CertFile == "") != (f.KeyFile == "") {
		return nil, subcommand.UsageError{Err: errors.New("--cert and --key must be set together")}
	}
	if !f.hasTLS() {
		return nil, nil
	}
	cfg, err := pemfile.LoadClientTLS("", f.CAFile, f.CertFile, f.KeyFile)
	if err != nil {
		return nil, err
	}
	cfg.ServerName = f.ServerName
	cfg.InsecureSkipVerify = f.SkipsVerify
	return cfg, nil
}

// ClientFlagNames lists the flags of a connection to members.
const ClientFlagNames = " endpoints cacert cert key tls-server-name insecure-skip-tls-verify user password dial-timeout "

// DefaultTo takes the endpoints and certificates from a member's configuration, unless flags have set them.
func (f *ClientFlags) DefaultTo(cmd *cobra.Command, c *options.CompletedConfig, m preflight.Manifest) {
	f.IsLocal = true
	if !cmd.Flags().Changed("endpoints") {
		f.Endpoints = options.Strings(c.AdvertiseClientURLs)
	}
	f.CAFile = cmp.Or(f.CAFile, m.HostPath(c.TLS.TrustedCAFile))
	if f.CertFile == "" && f.KeyFile == "" {
		f.CertFile = m.HostPath(cmp.Or(c.TLS.DialCertFile, c.TLS.CertFile))
		f.KeyFile = m.HostPath(cmp.Or(c.TLS.DialKeyFile, c.TLS.KeyFile))
	}
}

// MemberError wraps an error from the History service. Its message omits gRPC's "rpc error" prefix.
type MemberError struct{ Err error }

func (e MemberError) Unwrap() error { return e.Err }

func (e MemberError) Error() string {
	s := status.Convert(e.Err)
	if s.Code() == codes.OutOfRange && strings.Contains(s.Message(), "future revision") {
		return "the store has not reached that revision (a number without a unit is read as a revision; for a time, " +
			"add a unit, as in 10m for ten minutes ago)"
	}
	return strings.TrimPrefix(s.Message(), "pebbledash: ")
}
