package options

import (
	"fmt"
	"slices"

	"github.com/spf13/pflag"
)

// wildcard matches every origin or host.
const wildcard = "*"

// HTTPOptions configure HTTP and JSON on the clients' ports.
type HTTPOptions struct {
	JSON          bool
	CORS          string
	HostWhitelist string
}

func newHTTPOptions() *HTTPOptions {
	return &HTTPOptions{JSON: true, HostWhitelist: wildcard}
}

// AddFlags registers the flags for these options with fs.
func (o *HTTPOptions) AddFlags(fs *pflag.FlagSet) {
	fs.BoolVar(&o.JSON, "enable-grpc-gateway", o.JSON, "Serve the API as JSON below /v3/.")
	fs.StringVar(&o.CORS, "cors", o.CORS,
		"Origins whose web pages may use the API, as scheme://host:port, comma-separated; * for all.")
	fs.StringVar(&o.HostWhitelist, "host-whitelist", o.HostWhitelist,
		"Host names that are accepted for HTTP without TLS, comma-separated; * for all.")
}

// Validate checks these options, and returns an error for each problem that it finds.
func (o *HTTPOptions) Validate() (errs []error) {
	if _, err := o.origins(); err != nil {
		errs = append(errs, fmt.Errorf("--cors: %w", err))
	}
	if _, err := elementsOf(o.HostWhitelist); err != nil {
		errs = append(errs, fmt.Errorf("--host-whitelist must be a comma-separated list of host names: %w", err))
	}
	return errs
}

func (o *HTTPOptions) origins() ([]string, error) {
	if o.CORS == wildcard {
		return []string{wildcard}, nil
	}
	urls, err := parseURLs(o.CORS)
	return Strings(urls), err
}

func (o *HTTPOptions) hosts() []string {
	hosts, _ := elementsOf(o.HostWhitelist) // Validate has rejected invalid values.
	if len(hosts) == 0 || slices.Contains(hosts, wildcard) {
		return nil
	}
	slices.Sort(hosts)
	return slices.Compact(hosts)
}

func (o *HTTPOptions) applyTo(c *CompletedConfig) {
	c.EnableGRPCGateway = o.JSON
	c.CORS, _ = o.origins() // Validate has rejected invalid values.
	c.HostWhitelist = o.hosts()
}
