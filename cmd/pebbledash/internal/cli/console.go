package cli

import (
	"bufio"
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/connect"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/subcommand"
	"github.com/pebbledash/pebbledash/gateway/dial"
	"github.com/pebbledash/pebbledash/gateway/operators/console"
	"github.com/pebbledash/pebbledash/pkg/lookup"
	"github.com/pebbledash/pebbledash/pkg/terminal"
)

// operatorsPort is the port of --listen-operators-urls in the manifests.
const operatorsPort = "2383"

// newConsole returns the "console" command.
func newConsole(environ []string) *cobra.Command {
	cmd := subcommand.New("console [URL]", "Open a member's console in a browser that has no client certificate")
	cmd.Long = `Connects to a member's console with your client certificate, and prints a link for a browser on
this machine. The link works once. The command runs until you stop it.

    pebbledash console
    pebbledash console https://10.0.0.1:2383 --cacert=ca.crt --cert=client.crt --key=client.key

URL is one of the member's --listen-operators-urls. On a member's machine the command finds it, and the
certificates. Otherwise the default is port 2383 of the first endpoint, or 2483 if that has a mirror's
port, 2479.`
	f := connect.ClientFlags{Target: connect.Console}
	f.Add(cmd.Flags())
	port := cmd.Flags().Uint16("port", 0, "Port to listen on at 127.0.0.1. 0 picks a free port.")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if len(args) > 0 {
			// The URL decides whether the certificates of a local member apply.
			f.Endpoints = args
			cmd.Flags().Lookup("endpoints").Changed = true
		}
		cfg, err := f.Config(cmd, environ)
		if err != nil {
			return err
		}
		if f.IsLocal {
			args = cfg.Endpoints
		}
		member, err := consoleURL(&cfg, args)
		if err != nil {
			return subcommand.UsageError{Err: err}
		}
		resolver := lookup.New(lookup.Config{})
		if !cfg.TimeoutCoversLookup {
			_ = resolver.Await(cmd.Context(), member.Host) // checkConsole reports a failure.
		}
		transport := &http.Transport{
			TLSClientConfig: cfg.TLS, TLSHandshakeTimeout: cfg.DialTimeout,
			DialContext: func(ctx context.Context, network, address string) (net.Conn, error) {
				if cfg.TimeoutCoversLookup {
					var cancel context.CancelFunc
					ctx, cancel = context.WithTimeout(ctx, cfg.DialTimeout)
					defer cancel()
				}
				return resolver.Dial(ctx, &net.Dialer{Timeout: cfg.DialTimeout}, network, address)
			},
		}
		defer transport.CloseIdleConnections()
		if err := checkConsole(cmd.Context(), &http.Client{Transport: transport, Timeout: 2 * cfg.DialTimeout}, member); err != nil {
			advisor := dial.Advisor{Network: "tcp", Address: member.Host}
			if member.Scheme == "https" {
				advisor.TLS = cmp.Or(cfg.TLS, &tls.Config{})
			}
			if advice := advisor.Advise(cmd.Context()); advice != "" {
				err = fmt.Errorf("%w; %s", err, advice)
			}
			return fmt.Errorf("cannot open the console at %s://%s: %w", member.Scheme, member.Host, err)
		}
		l, err := new(net.ListenConfig).Listen(cmd.Context(), "tcp", fmt.Sprintf("127.0.0.1:%d", *port))
		if err != nil {
			return fmt.Errorf("--port: %w", err)
		}
		proxy := console.NewProxy(l.Addr().String(), member, transport)
		srv := &http.Server{Handler: proxy, ReadHeaderTimeout: time.Minute}
		defer context.AfterFunc(cmd.Context(), func() { _ = srv.Close() })()
		fmt.Fprintln(cmd.ErrOrStderr(), "Open this link in a browser. Press Ctrl-C when you are done.")
		fmt.Fprintln(cmd.OutOrStdout(), proxy.Link())
		if err := srv.Serve(l); !errors.Is(err, http.ErrServerClosed) {
			return err
		}
		return nil
	}
	return cmd
}

// consoleURL returns the URL of the member's console, with the user's password if there is one.
func consoleURL(cfg *dial.Config, args []string) (*url.URL, error) {
	all := slices.Concat(args, cfg.Endpoints)
	if len(args) > 1 || len(all) == 0 {
		return nil, errors.New("expected one URL, such as https://10.0.0.1:2383")
	}
	text := strings.TrimSpace(all[0])
	if !strings.Contains(text, "://") {
		text = map[bool]string{false: "http://", true: "https://"}[cfg.TLS != nil] + text
	}
	u, err := url.Parse(text)
	if err != nil || u.Hostname() == "" || (u.Scheme != "http" && u.Scheme != "https") {
		return nil, fmt.Errorf("%q is not a URL such as https://10.0.0.1:2383", all[0])
	}
	if len(args) == 0 {
		port := operatorsPort
		if u.Port() == strconv.Itoa(mirrorClientPort) {
			port = strconv.Itoa(mirrorOperatorsPort)
		}
		u.Host = net.JoinHostPort(u.Hostname(), port)
	}
	u.Path = console.Path
	u.RawQuery = ""
	if cfg.User != "" {
		u.User = url.UserPassword(cfg.User, cfg.Password)
	}
	return u, nil
}

// checkConsole returns an error unless the member serves its console to this client.
func checkConsole(ctx context.Context, client *http.Client, member *url.URL) error {
	const hint = "the member needs --console, and the URL must be one of its --listen-operators-urls"
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, member.JoinPath("icon.svg").String(), http.NoBody)
	if err != nil {
		return err
	}
	resp, err := client.Do(req)
	if err != nil {
		return fmt.Errorf("%w; %s", errors.Unwrap(err), hint)
	}
	defer func() { _ = resp.Body.Close() }()
	switch resp.StatusCode {
	case http.StatusOK:
		return nil
	case http.StatusNotFound:
		return errors.New(hint)
	}
	reason, _ := bufio.NewReader(io.LimitReader(resp.Body, 1<<10)).ReadString('\n')
	return fmt.Errorf("%s; check --cert, --key and --user", terminal.EscapeLine(strings.TrimSpace(reason)))
}
