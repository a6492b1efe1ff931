package app

import (
	"errors"
	"fmt"
	"net/url"
	"slices"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/app/options"
	"github.com/pebbledash/pebbledash/storage/member"
)

// checkJoiner implements [member.Config.CheckJoiner].
func (s *memberServer) checkJoiner(m *member.Member) error {
	users, err := s.appliedUsers(m)
	if err != nil {
		return err
	}
	certs := s.env.certs
	return checkPeerPortAdmits(s.env.Config, users.Enabled(), certs != nil && certs.members.AdmitsClientsOf(certs.clients))
}

// checkPeerPortAdmits returns an error if the peer port lets in a caller to whom the client port would refuse "member add".
// A certificate that only members get counts as that right. isShared is set if the clients' certificates pass for such.
func checkPeerPortAdmits(c *options.CompletedConfig, hasUsers, isShared bool) error {
	// These callers need no certificate.
	isOpenToPeers := func(u url.URL) bool { return !options.Secure(u) || c.PeerTLS.TrustedCAFile == "" }
	isOpenToClients := func(u url.URL) bool {
		return !hasUsers && !c.IsHTTPOnly(u) && (!options.Secure(u) || c.TLS.TrustedCAFile == "")
	}
	for _, peerURL := range c.ListenPeerURLs {
		isAsOpen := func(u url.URL) bool { return isOpenToClients(u) && (options.IsLocal(peerURL) || !options.IsLocal(u)) }
		switch {
		case slices.ContainsFunc(c.ListenClientURLs, isAsOpen):
		case isOpenToPeers(peerURL):
			return fmt.Errorf("its peer port %s asks for no certificate, while its client port does not let everybody add members: "+
				"use https in --listen-peer-urls, and set --peer-trusted-ca-file", peerURL.String())
		case isShared && (hasUsers || len(c.TLS.AllowedNames)+len(c.TLS.AllowedHosts) > 0 || (c.TLS.CRLFile != "" && c.PeerTLS.CRLFile == "")):
			return errors.New("its peer port accepts the certificates of clients, and not all of those may add members: " +
				"set --peer-cert-allowed-cn or --peer-cert-allowed-hostname, or give the members an authority of their own")
		}
	}
	return nil
}
