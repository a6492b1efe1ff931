package cli

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"strings"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/app/options"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/connect"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/display"
	"github.com/pebbledash/pebbledash/gateway/migrate"
	"github.com/pebbledash/pebbledash/pkg/pemfile"
)

// admission decides which certificates the mirror admits.
//
// A --trusted-ca-file alone opens the mirror only if it is not the authority of the source's clients. Of that authority,
// the source might refuse any certificate.
func (f *mirrorFlags) admission(cfg *options.CompletedConfig, dir migrate.DirInfo) (a migrate.Admission, err error) {
	if cfg.AutoTLS && cfg.TLS.CertFile == "" {
		a.SelfSignedFile = absolute(connect.SelfSignedFile(cfg.DataDir))
	}
	caFile := cfg.TLS.TrustedCAFile
	hasClientRule := cfg.TLS.CRLFile != "" || len(cfg.TLS.AllowedNames)+len(cfg.TLS.AllowedHosts) > 0
	hasPeerRule := cfg.PeerTLS.CRLFile != "" || len(cfg.PeerTLS.AllowedNames)+len(cfg.PeerTLS.AllowedHosts) > 0
	if f.admitsAll && (caFile == "" || hasClientRule) {
		return a, errors.New("--admit-all-certs needs an authority of clients, and excludes --client-crl-file and the allowed names")
	}
	if caFile == "" {
		return a, nil
	}
	a.Named = describeRule(cfg)
	a.FollowsLogins = f.isCertAuthImplied
	// An older release has promoted the mirror, and kube-apiserver relies on being admitted.
	if f.admitsAll || (dir.IsPromoted && dir.Admitted == "") {
		return a, nil
	}
	if f.from.certFile == "" {
		mayBeSources := dir.IsEarlier || dir.Admitted == migrate.AdmittedOwn || dir.Admitted == migrate.AdmittedAll
		if dir.IsPromoted {
			mayBeSources = dir.Admitted == migrate.AdmittedOwn
		}
		if mayBeSources && !hasClientRule {
			return a, errors.New("the source might refuse some certificates of " + caFile + "; admit one with --from-cert and --from-key, " +
				"some with --client-cert-allowed-cn or --client-crl-file, or all with --admit-all-certs")
		}
		return a, nil
	}
	a.OwnCertFile = absolute(f.from.certFile)
	a.LoadOwnCert = func() (*x509.Certificate, error) {
		pair, err := pemfile.LoadKeyPair(f.from.certFile, f.from.keyFile)
		return pair.Leaf, err
	}
	isSources := func(authority string) bool {
		// The source's files may have been removed since the promotion.
		if dir.IsPromoted && (!fileExists(f.from.certFile) || !fileExists(f.from.keyFile)) {
			return authority == f.from.caFile || (authority == caFile && dir.Admitted == migrate.AdmittedOwn)
		}
		return !f.isOtherAuthority(authority)
	}
	a.LimitsClients = !hasClientRule && isSources(caFile)
	a.LimitsPeers = cfg.PeerTLS.TrustedCAFile != "" && !hasPeerRule && isSources(cfg.PeerTLS.TrustedCAFile)
	if caFile == kubeadmFile("ca.crt") {
		a.CheckSourceAdmitsAll = func() error { return checkEtcdAdmitsAll(f.from.urls, caFile) }
	}
	return a, nil
}

// isOtherAuthority reports whether an authority is known not to have signed --from-cert.
func (f *mirrorFlags) isOtherAuthority(caFile string) bool {
	isSigned, err := connect.HasSigned(caFile, f.from.certFile)
	return err == nil && !isSigned
}

// describeRule says which clients a member with this configuration admits.
func describeRule(cfg *options.CompletedConfig) string {
	text := "the certificates that " + absolute(cfg.TLS.TrustedCAFile) + " has signed"
	if names := slices.Concat(cfg.TLS.AllowedNames, cfg.TLS.AllowedHosts); len(names) > 0 {
		text += " for " + strings.Join(names, ", ")
	}
	if cfg.TLS.CRLFile != "" {
		text += ", except those in " + absolute(cfg.TLS.CRLFile)
	}
	return text
}

func absolute(path string) string {
	if abs, err := filepath.Abs(path); err == nil {
		return abs
	}
	return path
}

// clientFlags returns the flags with which a command on this machine reaches the mirror. It leaves out the files that
// the mirror does not know.
func (f *mirrorFlags) clientFlags(cfg *options.CompletedConfig, a *migrate.Admission) []string {
	endpoint := cfg.AdvertiseClientURLs[0]
	flags := []string{"--endpoints=" + endpoint.String()}
	if !options.Secure(endpoint) {
		return flags
	}
	for _, caFile := range []string{a.SelfSignedFile, f.from.caFile, cfg.TLS.TrustedCAFile} {
		if isSigned, _ := connect.HasSigned(caFile, cfg.TLS.CertFile); caFile != "" && (isSigned || caFile == a.SelfSignedFile) {
			flags = append(flags, "--cacert="+absolute(caFile))
			break
		}
	}
	if cfg.TLS.TrustedCAFile != "" && f.from.certFile != "" && !f.isOtherAuthority(cfg.TLS.TrustedCAFile) {
		flags = append(flags, "--cert="+absolute(f.from.certFile), "--key="+absolute(f.from.keyFile))
	}
	return flags
}

// printAdmitted says whom the destination of a migration will admit, if that is a mirror.
func printAdmitted(ctx context.Context, out io.Writer, to migrate.Endpoint) {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	st, _ := (&mirrorClient{cfg: dialConfigOf(to)}).status(ctx) // The migration reports a destination that does not answer.
	for _, text := range st.GetAdmits() {
		fmt.Fprintln(out, "note: the mirror admits", display.Printable([]byte(text)))
	}
}
