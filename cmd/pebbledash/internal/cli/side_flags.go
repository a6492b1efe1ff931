package cli

import (
	"crypto/tls"
	"fmt"
	"net"
	"net/url"
	"strings"

	"github.com/spf13/pflag"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/app/options"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/connect"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/subcommand"
	"github.com/pebbledash/pebbledash/gateway/migrate"
	"github.com/pebbledash/pebbledash/pkg/pemfile"
)

// sideFlags holds the connection flags of one cluster: the source or the destination.
type sideFlags struct {
	side                      string
	urls                      []string
	caFile, certFile, keyFile string
	user                      string
	insecureSkipVerify        bool
	// serverName has no flag of its own. It comes from etcdctl's.
	serverName string
}

func (f *sideFlags) add(fs *pflag.FlagSet, side, description string) {
	f.side = side
	options.ListVar(fs, &f.urls, side, nil, "Client URLs of "+description+", comma-separated. If one fails, the next is used. "+
		"HOST:PORT means https if certificates are given.")
	fs.StringVar(&f.caFile, side+"-cacert", "", "File with the CA certificates used to verify the server certificate of --"+side+". If "+
		"empty, the system's certificate authorities are used.")
	fs.StringVar(&f.certFile, side+"-cert", "", "Client certificate for --"+side+".")
	fs.StringVar(&f.keyFile, side+"-key", "", "Key of --"+side+"-cert.")
	fs.BoolVar(&f.insecureSkipVerify, side+"-insecure-skip-tls-verify", false, "Do not verify the server certificate of --"+side+".")
	fs.StringVar(&f.user, side+"-user", "", "Administrator of the --"+side+" cluster, as name:password. Required if authentication is enabled.")
}

func (f *sideFlags) hasTLSFlags() bool {
	return f.caFile != "" || f.certFile != "" || f.keyFile != "" || f.serverName != "" || f.insecureSkipVerify
}

func (f *sideFlags) setAccess(a *connect.Access) {
	f.urls = a.Endpoints
	f.caFile = a.CAFile
	f.certFile = a.CertFile
	f.keyFile = a.KeyFile
	f.serverName = a.ServerName
	f.insecureSkipVerify = a.SkipsVerify
}

// endpoint returns the endpoint that the flags describe.
func (f *sideFlags) endpoint() (migrate.Endpoint, error) {
	e := migrate.Endpoint{FlagPrefix: f.side + "-"}
	if len(f.urls) == 0 {
		return e, subcommand.UsageError{Err: fmt.Errorf("--%s is required", f.side)}
	}
	var colon bool
	if e.User, e.Password, colon = strings.Cut(f.user, ":"); f.user != "" && !colon {
		return e, subcommand.UsageError{Err: fmt.Errorf("--%s-user must be name:password", f.side)}
	}
	if e.Password != strings.Trim(e.Password, " \t\r\n\"'") {
		e.LoginHint = fmt.Sprintf("the password in --%s-user begins or ends with a blank, a line break or a quotation mark, "+
			"which counts as part of it", f.side)
	}
	if (f.certFile == "") != (f.keyFile == "") {
		return e, subcommand.UsageError{Err: fmt.Errorf("--%s-cert and --%s-key must be set together", f.side, f.side)}
	}
	for _, text := range f.urls {
		u, err := f.parseURL(text)
		if err != nil {
			return e, subcommand.UsageError{Err: err}
		}
		e.URLs = append(e.URLs, u)
	}
	e.LoadTLS = f.loadTLS
	var err error
	e.TLS, err = f.loadTLS()
	return e, err
}

// parseURL checks an endpoint, and returns it with a scheme. As in etcdctl, HOST:PORT uses TLS if a flag for TLS is set.
func (f *sideFlags) parseURL(text string) (string, error) {
	if strings.Contains(text, "@") {
		return "", fmt.Errorf("a URL in --%s names a user; use --%[1]s-user instead", f.side) // The URL may hold a password.
	}
	full := text
	if _, _, err := net.SplitHostPort(text); err == nil && !strings.Contains(text, "://") {
		scheme := "http://"
		if f.hasTLSFlags() {
			scheme = "https://"
		}
		full = scheme + strings.Replace(strings.Replace(text, "%25", "%", 1), "%", "%25", 1) // A URL escapes an IPv6 zone.
	}
	u, err := url.Parse(full)
	switch {
	case err != nil || u.Host == "" || (u.Scheme != "http" && u.Scheme != "https"):
		return "", fmt.Errorf("--%s: %q is neither HOST:PORT nor an http:// or https:// URL", f.side, text)
	case u.Scheme == "http" && f.hasTLSFlags():
		return "", fmt.Errorf("--%s: %s is not encrypted, but flags for its certificates are given; use https://, or remove those flags", f.side, text)
	}
	return full, nil
}

func (f *sideFlags) loadTLS() (*tls.Config, error) {
	config, err := pemfile.LoadClientTLS(f.side+"-", f.caFile, f.certFile, f.keyFile)
	if err != nil {
		return nil, err
	}
	config.ServerName = f.serverName
	config.InsecureSkipVerify = f.insecureSkipVerify
	return config, nil
}
