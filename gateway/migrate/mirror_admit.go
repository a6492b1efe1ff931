package migrate

import (
	"context"
	"crypto/sha256"
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// Admission says which certificates a mirror admits, among those that its authorities have signed. The source might
// have revoked any of them, and its API does not tell.
type Admission struct {
	// LimitsClients makes the mirror admit only the clients that the source is known to admit. It is set unless the
	// operator has named the clients.
	LimitsClients bool
	// LimitsPeers is the same for the peer port.
	LimitsPeers bool
	// FollowsLogins makes a certificate's name a login only if it is one at the source.
	FollowsLogins bool
	// Named describes the clients that the operator has named.
	Named string
	// OwnCertFile is the mirror's client certificate for the source, if it has one.
	OwnCertFile string
	// LoadOwnCert reads that certificate.
	LoadOwnCert func() (*x509.Certificate, error)
	// CheckSourceAdmitsAll returns nil if the source's configuration admits every certificate of the authority. It returns
	// [fs.ErrNotExist] if that configuration has been taken away. The last answer then stays. It may be nil.
	CheckSourceAdmitsAll func() error
	// SelfSignedFile is the certificate that the mirror serves, if it has made that itself.
	SelfSignedFile string
	// LacksPeerPort is set if the mirror does not listen for other members.
	LacksPeerPort bool
	// HasDefaultPeerPort is set if it listens for them only on 127.0.0.1, because no flag names an address.
	HasDefaultPeerPort bool
}

// Admitted records whom a mirror has admitted when it last ran. It is empty in the directories of older releases.
type Admitted string

// The values are part of the file format, and should not be changed.
const (
	// AdmittedNamed means those whom the flags have named.
	AdmittedNamed Admitted = "named"
	// AdmittedOwn means only the mirror's own certificate.
	AdmittedOwn Admitted = "own"
	// AdmittedAll means every certificate of the authority, because the source's configuration admits them.
	AdmittedAll Admitted = "all"
)

const (
	// admissionInterval is how often the files of an [Admission] are read. It equals the interval for other certificates.
	admissionInterval = 2 * time.Second
	// maxLoggedRefusals limits the refused certificates that are remembered, so that each is logged once.
	maxLoggedRefusals = 256
)

// admissionState holds what the files of an [Admission] have last said.
type admissionState struct {
	own       atomic.Pointer[x509.Certificate]
	admitsAll atomic.Bool
	// ignoresCertNames is that of the notes.
	ignoresCertNames atomic.Bool
	// lastDoubt is the last error of CheckSourceAdmitsAll that was logged. Only reloadAdmission accesses it.
	lastDoubt string

	mu sync.Mutex // guards logged. No other lock is taken while it is held
	// logged holds the fingerprints of refused certificates.
	logged map[[sha256.Size]byte]bool
}

// startAdmission reads the files for the first time.
func (s *Mirror) startAdmission() {
	s.admission.admitsAll.Store(s.dir.notes().Admitted == AdmittedAll)
	s.admission.ignoresCertNames.Store(s.dir.notes().IgnoresCertNames)
	s.reloadAdmission()
}

// IgnoresCertNames reports whether a certificate's name is no login, because it is none at the source.
func (s *Mirror) IgnoresCertNames() bool {
	return s.cfg.Admission.FollowsLogins && s.admission.ignoresCertNames.Load()
}

// checkLogins finds out whether the source takes the name in a certificate for a login, and reports whether it has answered.
//
// REQUIRES: the source has authentication enabled.
func (s *Mirror) checkLogins(ctx context.Context, url string) bool {
	if !s.cfg.Admission.FollowsLogins || s.cfg.Admission.OwnCertFile == "" {
		return true
	}
	err := readAnonymously(ctx, s.cfg.From.only(url))
	if err != nil && !isRefusal(err) {
		return false
	}
	if ignores := isEtcdError(err, rpctypes.ErrGRPCUserEmpty); s.admission.ignoresCertNames.Swap(ignores) != ignores {
		s.note(func(n *mirrorNotes) { n.IgnoresCertNames = ignores })
	}
	return true
}

// RunAdmission follows the changes of the files on which [Mirror.CheckClient] depends, until ctx ends.
func (s *Mirror) RunAdmission(ctx context.Context) {
	if !s.cfg.Admission.LimitsClients && !s.cfg.Admission.LimitsPeers {
		return
	}
	ticker := s.cfg.Clock.NewTicker(admissionInterval)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C():
			s.reloadAdmission()
		}
	}
}

func (s *Mirror) reloadAdmission() {
	s.reloadOwnCert()
	// A promoted mirror has no source. It keeps the last answer, so that its clients stay.
	if s.IsPromoted() {
		return
	}
	notes := s.dir.notes()
	admitsAll := s.sourceAdmitsAll(notes.Admitted)
	s.admission.admitsAll.Store(admitsAll)
	admitted := AdmittedNamed
	switch {
	case admitsAll:
		admitted = AdmittedAll
	case s.cfg.Admission.LimitsClients:
		admitted = AdmittedOwn
	}
	// Only its promotion changes an earlier copy.
	if notes.Admitted != admitted && (!notes.IsEarlier || notes.PromoteTo > 0) {
		s.note(func(n *mirrorNotes) { n.Admitted = admitted })
	}
}

// sourceAdmitsAll reports whether the source is known to admit every certificate of its authority.
func (s *Mirror) sourceAdmitsAll(noted Admitted) bool {
	check := s.cfg.Admission.CheckSourceAdmitsAll
	if check == nil {
		return false
	}
	err := check()
	if errors.Is(err, fs.ErrNotExist) {
		return noted == AdmittedAll && s.admission.admitsAll.Load()
	}
	if err != nil && err.Error() != s.admission.lastDoubt {
		s.admission.lastDoubt = err.Error()
		s.cfg.Logger.Warn("the source might refuse some certificates of its authority, so other clients and members must be named", "error", err)
	}
	return err == nil
}

// reloadOwnCert keeps the last certificate if the files cannot be read. A renewal replaces one after the other.
func (s *Mirror) reloadOwnCert() {
	if load := s.cfg.Admission.LoadOwnCert; load != nil {
		if cert, err := load(); err == nil {
			s.admission.own.Store(cert)
		}
	}
}

func (s *Mirror) admitsOnlyOwnCert() bool {
	return s.cfg.Admission.LimitsClients && !s.admission.admitsAll.Load()
}

func (s *Mirror) admitsNoPeers() bool {
	return s.cfg.Admission.LimitsPeers && !s.admission.admitsAll.Load()
}

// CheckClient returns an error if the mirror must refuse a client's verified certificate.
func (s *Mirror) CheckClient(leaf *x509.Certificate) error {
	if !s.admitsOnlyOwnCert() || leaf.Equal(s.admission.own.Load()) {
		return nil
	}
	s.reloadOwnCert() // It may have been renewed just now.
	if leaf.Equal(s.admission.own.Load()) {
		return nil
	}
	return s.refuse(leaf, fmt.Errorf("the mirror admits only its own certificate, %s, because its source might refuse others; %s",
		s.cfg.Admission.OwnCertFile, s.clientRemedy()))
}

// CheckPeer is like CheckClient, for the peer port.
func (s *Mirror) CheckPeer(leaf *x509.Certificate) error {
	if !s.admitsNoPeers() {
		return nil
	}
	return s.refuse(leaf, errors.New("the mirror admits no other members, because its source might have refused them; "+peerRemedy))
}

const peerRemedy = "to admit members, restart the mirror with their common names in --peer-cert-allowed-cn, or with etcd's --peer-crl-file"

const peerPortRemedy = "to admit members, restart the mirror with --listen-peer-urls=https://ADDRESS:2480, --peer-cert-file, --peer-key-file " +
	"and --peer-trusted-ca-file"

// describeNoPeers says why no other member can connect, and what helps. It is empty if one can.
func (s *Mirror) describeNoPeers() string {
	switch {
	case s.cfg.Admission.LacksPeerPort:
		return "no other members, because it has no peer port; " + peerPortRemedy
	case s.admitsNoPeers():
		return "no other members; " + peerRemedy
	}
	return ""
}

// CheckGrowth returns an error if the mirror must not add a member. A voter that cannot connect would cost the quorum.
func (s *Mirror) CheckGrowth() error {
	if !s.IsPromoted() {
		return status.Error(codes.FailedPrecondition, `pebbledash: a mirror has one member; add others after "pebbledash mirror promote"`)
	}
	if text := s.describeNoPeers(); text != "" {
		return status.Error(codes.FailedPrecondition, "pebbledash: the promoted mirror admits "+text)
	}
	return nil
}

func (s *Mirror) clientRemedy() string {
	names := "NAME"
	if own := s.admission.own.Load(); own != nil && own.Subject.CommonName != "" {
		names = own.Subject.CommonName + ",NAME"
	}
	return "to admit others, restart it with --client-cert-allowed-cn=" + names + ", with etcd's --client-crl-file or " +
		"--client-cert-allowed-hostname, or with --admit-all-certs if etcd has neither"
}

// refuse logs the reason once for each certificate, and returns it. The client of a failed handshake learns no reason.
func (s *Mirror) refuse(leaf *x509.Certificate, reason error) error {
	state := &s.admission
	fingerprint := sha256.Sum256(leaf.Raw)
	state.mu.Lock()
	isNew := !state.logged[fingerprint]
	if state.logged == nil || (isNew && len(state.logged) >= maxLoggedRefusals) {
		state.logged = map[[sha256.Size]byte]bool{}
	}
	state.logged[fingerprint] = true
	state.mu.Unlock()
	if isNew {
		s.cfg.Logger.Warn("refused a certificate", "common_name", leaf.Subject.CommonName, "serial", leaf.SerialNumber.Text(16), "error", reason)
	}
	return reason
}

// describeAdmission says who can connect, now and after a promotion. It is empty if everybody can.
func (s *Mirror) describeAdmission() (lines []string) {
	a := &s.cfg.Admission
	switch {
	case s.admitsOnlyOwnCert():
		lines = append(lines, "only the certificate "+a.OwnCertFile+", also after a promotion, so no kube-apiserver with another one; "+s.clientRemedy())
	case a.LimitsClients:
		lines = append(lines, "every certificate of etcd's authority, as etcd's manifest does")
	case a.Named != "":
		lines = append(lines, a.Named)
	}
	if s.IgnoresCertNames() {
		lines = append(lines, "only clients with a password while users are enabled, because the source is not known to take a certificate's "+
			"name for a login; to take it, set --client-cert-auth")
	}
	if text := s.describeNoPeers(); text != "" {
		lines = append(lines, text)
	} else if a.HasDefaultPeerPort {
		lines = append(lines, "no members of other machines; "+peerPortRemedy)
	}
	if a.SelfSignedFile != "" {
		lines = append(lines, "only clients that trust its self-signed certificate; give kube-apiserver "+a.SelfSignedFile+
			" as --etcd-cafile, or restart the mirror with --cert-file and --key-file")
	}
	return lines
}
