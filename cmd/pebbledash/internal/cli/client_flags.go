package cli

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

	"github.com/pebbledash/pebbledash/cmd/pebbledash/app/options"
	"github.com/pebbledash/pebbledash/gateway/dial"
	"github.com/pebbledash/pebbledash/pkg/pemfile"
)

// clientFlags are etcdctl's flags for endpoints and credentials.
type clientFlags struct {
	endpoints             []string
	caCert, cert, key     string
	serverName            string
	insecureSkipTLSVerify bool
	user, password        string
	dialTimeout           time.Duration
}

// clientEnv is the prefix of etcdctl's environment variables.
const clientEnv = "ETCDCTL_"

func (f *clientFlags) add(to *pflag.FlagSet) {
	fs := pflag.NewFlagSet("", pflag.ContinueOnError)
	options.ListVar(fs, &f.endpoints, "endpoints", []string{"127.0.0.1:2379"}, "Endpoints of members, comma-separated. The first one that answers is used.")
	fs.StringVar(&f.caCert, "cacert", "", "Certificate authorities that verify the server.")
	fs.StringVar(&f.cert, "cert", "", "Client certificate.")
	fs.StringVar(&f.key, "key", "", "Key of --cert.")
	fs.StringVar(&f.serverName, "tls-server-name", "", "Name in the server's certificate, if it differs from the endpoint's.")
	fs.BoolVar(&f.insecureSkipTLSVerify, "insecure-skip-tls-verify", false, "Do not verify the server's certificate. For tests only.")
	fs.StringVar(&f.user, "user", "", "User, as name[:password]. Prompts for the password if none is given.")
	fs.StringVar(&f.password, "password", "", "Password of --user, unless it is given as name:password.")
	fs.DurationVar(&f.dialTimeout, "dial-timeout", 5*time.Second, "Timeout for connecting to an endpoint.")
	fs.VisitAll(func(flag *pflag.Flag) {
		flag.Usage += " [$" + clientEnv + envName(flag.Name) + "]"
	})
	to.AddFlagSet(fs)
}

func envName(flag string) string { return strings.ToUpper(strings.ReplaceAll(flag, "-", "_")) }

// clientFlagsFromEnv sets the client flags from the ETCDCTL_ variables. A flag on the command line takes precedence.
func clientFlagsFromEnv(flags *pflag.FlagSet, environ []string) error {
	envFlags := pflag.NewFlagSet("", pflag.ContinueOnError)
	new(clientFlags).add(envFlags)
	var errs []error
	envFlags.VisitAll(func(flag *pflag.Flag) {
		prefix := clientEnv + envName(flag.Name) + "="
		for _, e := range environ {
			if value, ok := strings.CutPrefix(e, prefix); ok && value != "" && !flags.Changed(flag.Name) {
				if err := flags.Set(flag.Name, value); err != nil {
					errs = append(errs, usageError{fmt.Errorf("%s: %w", strings.TrimSuffix(prefix, "="), err)})
				}
			}
		}
	})
	return errors.Join(errs...)
}

// config returns the configuration that the flags and the ETCDCTL_ variables describe. It may prompt for a password.
func (f *clientFlags) config(cmd *cobra.Command, environ []string) (dial.Config, error) {
	if err := clientFlagsFromEnv(cmd.Flags(), environ); err != nil {
		return dial.Config{}, err
	}
	if f.dialTimeout <= 0 {
		return dial.Config{}, usageError{errors.New("--dial-timeout must be positive")}
	}
	if inEnv, _ := lookupEnv(environ, clientEnv+"PASSWORD"); f.user == "" && f.password != "" && f.password != inEnv {
		return dial.Config{}, usageError{errors.New("--password needs --user")}
	}
	cfg := dial.Config{Endpoints: f.endpoints, DialTimeout: f.dialTimeout}
	var err error
	if cfg.TLS, err = f.tls(); err != nil {
		return cfg, err
	}
	cfg.User, cfg.Password = f.user, f.password
	if f.user == "" || f.password != "" {
		return cfg, nil
	}
	var isSet bool
	if cfg.User, cfg.Password, isSet = strings.Cut(f.user, ":"); isSet {
		return cfg, nil
	}
	stdin, ok := cmd.InOrStdin().(*os.File)
	if !ok || !isTerminal(stdin) {
		return cfg, usageError{fmt.Errorf("--user=%s has no password: set --password, or use --user=name:password", f.user)}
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
	cfg.Password, err = awaitInput(cmd.Context(), func() (string, error) {
		password, err := term.ReadPassword(fd)
		return string(password), err
	})
	fmt.Fprintln(cmd.ErrOrStderr())
	return cfg, err
}

// tls returns the TLS configuration that the flags describe, or nil if no TLS flag is set.
func (f *clientFlags) tls() (*tls.Config, error) {
	if (f.cert == "") != (f.key == "") {
		return nil, usageError{errors.New("--cert and --key must be set together")}
	}
	if f.caCert == "" && f.cert == "" && f.serverName == "" && !f.insecureSkipTLSVerify {
		return nil, nil
	}
	cfg, err := pemfile.LoadClientTLS("", f.caCert, f.cert, f.key)
	if err != nil {
		return nil, err
	}
	cfg.ServerName, cfg.InsecureSkipVerify = f.serverName, f.insecureSkipTLSVerify
	return cfg, nil
}
