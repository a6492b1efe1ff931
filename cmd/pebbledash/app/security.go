package app

import (
	"context"
	"crypto/x509"
	"fmt"
	"log/slog"
	"net/url"
	"slices"
	"time"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/app/options"
	"github.com/pebbledash/pebbledash/gateway/operators/checkup"
	"github.com/pebbledash/pebbledash/gateway/serving"
	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/auth"
	"github.com/pebbledash/pebbledash/storage/member"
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

// guardPeerPort makes the peer port refuse the certificates of clients without the role root. That covers call-backs and
// relays too, which only admitted connections can ask for.
func (s *memberServer) guardPeerPort(m *member.Member) {
	if s.env.certs == nil {
		return
	}
	peers := s.env.certs.members
	peers.SetGate(func(leaf *x509.Certificate) error {
		if s.env.mirror != nil {
			if err := s.env.mirror.CheckPeer(leaf); err != nil {
				return err
			}
		}
		users, err := s.appliedUsers(m)
		if err == nil {
			err = checkPeer(users, leaf, s.env.certs)
		}
		// Admit members in any case. Otherwise a new user could split the cluster, which could then not even delete that user.
		if err == nil || slices.Contains(peers.PeerNames(), leaf.Subject.CommonName) {
			return nil
		}
		return fmt.Errorf("%w; if it is a member's, list the common names of all members in --peer-cert-allowed-cn", err)
	})
}

// checkPeer returns an error if the peer port would give a client more than its permissions.
func checkPeer(users *auth.State, leaf *x509.Certificate, certs *certificates) error {
	name := leaf.Subject.CommonName
	if isRestricted(users, name) {
		return fmt.Errorf("the certificate names the user %q, who lacks the role root", name)
	}
	// Deleting a user must not open the port to its certificate.
	if _, err := users.User(name); users.Enabled() && err != nil && !certs.members.CouldBePeer(leaf) && certs.members.AdmitsClientsOf(certs.clients) {
		return fmt.Errorf("users are enabled, and the certificate of %q is only for a client", name)
	}
	return nil
}

// appliedUsers returns the users that the member has applied. It works before the gateway exists.
func (s *memberServer) appliedUsers(m *member.Member) (*auth.State, error) {
	version, rows, err := m.Records(auth.Table)
	if err != nil {
		return nil, fmt.Errorf("cannot check the certificate against the users: %w", err)
	}
	if g := s.atomicGateway.Load(); g != nil {
		if cached := g.Users.Current(); cached.Version() == version && !cached.DeniesAll() {
			return cached, nil
		}
	}
	return auth.Load(version, rows)
}

// isRestricted reports whether users are enabled, and name is a user without the role root.
func isRestricted(users *auth.State, name string) bool {
	u, err := users.User(name)
	return users.Enabled() && err == nil && !u.IsRoot()
}

// openPeerPortFinding returns a finding if the configuration lets somebody who is no member use the peer port.
func openPeerPortFinding(c *options.CompletedConfig, certs *certificates) (_ checkup.Finding, isOpen bool) {
	needsNoCertificate := func(u url.URL) bool {
		return !options.IsLocal(u) && (!options.Secure(u) || c.PeerTLS.TrustedCAFile == "")
	}
	f := checkup.Finding{Level: checkup.Warn, AdminOnly: true}
	switch {
	case slices.ContainsFunc(c.ListenPeerURLs, needsNoCertificate):
		f.Summary = "Users are enabled, but the peer port asks for no certificate."
		f.Advice = "Everybody who reaches that port can read and write all keys. Use https in --listen-peer-urls, and set " +
			"--peer-trusted-ca-file."
	case slices.ContainsFunc(c.ListenPeerURLs, options.Secure) && certs.members.AdmitsClientsOf(certs.clients):
		f.Summary = "Users are enabled, but a client's certificate also opens the peer port if it names no user and looks like a member's."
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
	certs := s.env.certs
	f, isOpen := openPeerPortFinding(s.env.Config, certs)
	if !isOpen && !certs.members.SharesAuthorityWith(certs.clients) {
		return f, false
	}
	users := s.atomicGateway.Load().Users.Current()
	if isOpen {
		return f, users.Enabled()
	}
	names := certs.members.PeerNames()
	i := slices.IndexFunc(names, func(name string) bool { return isRestricted(users, name) })
	if i < 0 {
		return checkup.Finding{}, false
	}
	return checkup.Finding{
		Level: checkup.Warn, AdminOnly: true,
		Summary: fmt.Sprintf("The user %q has the common name of a member, so its certificate may open the peer port.", names[i]),
		Advice:  "The peer port gives access to all keys. Give the user another name, or give the members an authority of their own.",
	}, true
}

// warnOfPeerPort logs the peerPortFinding once. It is called at the start, and after each change of the users.
func (s *memberServer) warnOfPeerPort() {
	if f, isOpen := s.peerPortFinding(); isOpen && !s.hasWarnedOfPeerPort.Swap(true) {
		s.env.Logger.Warn("clients can bypass their permissions", "reason", f.Summary, "remedy", f.Advice)
	}
}

// securityFindings returns the problems of the peer port, of its certificates, and of open connections.
func (s *memberServer) securityFindings() (all []checkup.Finding) {
	if f, isOpen := s.peerPortFinding(); isOpen {
		all = append(all, f)
	}
	if s.env.certs == nil {
		return all
	}
	for _, reason := range s.env.certs.members.Refusals() {
		all = append(all, checkup.Finding{
			Level: checkup.Bad, AdminOnly: true, BlocksStop: true,
			Summary: "Other members will refuse this member's certificate " + reason + ".",
			Advice:  "Only the connections from before its renewal still work. Replace it before any member restarts.",
		})
	}
	return slices.Concat(all, staleFindings("member", s.env.certs.members), staleFindings("client", s.env.certs.clients))
}

// staleFindings reports the first few open connections that could not be made again.
func staleFindings(kind string, side *serving.TLS) (all []checkup.Finding) {
	const few = 3
	stale := side.StaleConnections()
	for _, c := range stale[:min(few, len(stale))] {
		f := checkup.Finding{
			Level: checkup.Warn, AdminOnly: true,
			Summary: fmt.Sprintf("The %s %q is connected, but might not be able to connect again: %s.", kind, c.Client, c.Reason),
			Advice: "Give it the new certificate and authorities, and restart it before this member restarts. " +
				"kube-apiserver reads --etcd-cafile only when it starts.",
		}
		if len(stale) > few {
			f.Advice += fmt.Sprintf(" There are %d such findings in all.", len(stale))
		}
		all = append(all, f)
	}
	return all
}
