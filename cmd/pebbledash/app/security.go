package app

import (
	"context"
	"log/slog"
	"net"
	"net/url"
	"slices"
	"time"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/app/options"
	"github.com/pebbledash/pebbledash/gateway/operators/checkup"
	"github.com/pebbledash/pebbledash/pkg/clock"
)

// keyCheckInterval is how often the files of the tokens' keys are read. It equals the interval for certificates.
const keyCheckInterval = 2 * time.Second

// reloadTokenKeys calls reload periodically until ctx ends. It logs each change, and each problem once.
func reloadTokenKeys(ctx context.Context, reload func() (bool, error), clk clock.Clock, logger *slog.Logger) {
	ticker := clk.NewTicker(keyCheckInterval)
	defer ticker.Stop()
	for lastProblem := ""; ; {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C():
		}
		hasChanged, err := reload()
		if hasChanged {
			logger.Info("reloaded the keys of --auth-token after their files changed; tokens of other keys are refused")
		}
		if err == nil {
			lastProblem = ""
		} else if err.Error() != lastProblem {
			lastProblem = err.Error()
			logger.Error("cannot reload the keys of --auth-token, so tokens of the old keys are still accepted", "error", err)
		}
	}
}

// openPeerPortFinding returns a finding if a client can use the peer port, which knows no users.
func openPeerPortFinding(c *options.CompletedConfig, certs *certificates) (_ checkup.Finding, isOpen bool) {
	needsNoCertificate := func(u url.URL) bool {
		network, _ := options.Address(u)
		isLocal := network == "unix" || u.Hostname() == "localhost" || net.ParseIP(u.Hostname()).IsLoopback()
		return !isLocal && (!options.Secure(u) || c.PeerTLS.TrustedCAFile == "")
	}
	f := checkup.Finding{Level: checkup.Warn, AdminOnly: true}
	switch {
	case slices.ContainsFunc(c.ListenPeerURLs, needsNoCertificate):
		f.Summary = "Users are enabled, but the peer port asks for no certificate."
		f.Advice = "Everybody who reaches that port can read and write all keys. Use https in --listen-peer-urls, and set " +
			"--peer-trusted-ca-file."
	case slices.ContainsFunc(c.ListenPeerURLs, options.Secure) && certs.members.AdmitsClientsOf(certs.clients):
		f.Summary = "Users are enabled, but a client's certificate also opens the peer port."
		f.Advice = "Clients and members share an authority, and the peer port gives access to all keys. Set --peer-cert-allowed-cn " +
			"or --peer-cert-allowed-hostname, or give the members an authority of their own."
	}
	return f, f.Summary != ""
}

// peerPortFinding is like openPeerPortFinding, but finds nothing while users are off.
//
// REQUIRES: the gateway exists.
func (s *memberServer) peerPortFinding() (_ checkup.Finding, isOpen bool) {
	if s.env.certs == nil {
		return checkup.Finding{}, false
	}
	f, isOpen := openPeerPortFinding(s.env.Config, s.env.certs)
	return f, isOpen && s.atomicGateway.Load().Users.Current().Enabled()
}

// warnOfPeerPort logs the peerPortFinding once. It is called at the start, and after each change of the users.
func (s *memberServer) warnOfPeerPort() {
	if f, isOpen := s.peerPortFinding(); isOpen && !s.hasWarnedOfPeerPort.Swap(true) {
		s.env.Logger.Warn("clients can bypass their permissions", "reason", f.Summary, "remedy", f.Advice)
	}
}

// peerFindings returns the problems of the peer port and its certificates.
func (s *memberServer) peerFindings() (all []checkup.Finding) {
	if f, isOpen := s.peerPortFinding(); isOpen {
		all = append(all, f)
	}
	if s.env.certs == nil {
		return all
	}
	for _, reason := range s.env.certs.members.Refusals() {
		all = append(all, checkup.Finding{
			Level: checkup.Bad, AdminOnly: true,
			Summary: "Other members will refuse this member's certificate " + reason + ".",
			Advice:  "Only the connections from before its renewal still work. Replace it before any member restarts.",
		})
	}
	return all
}
