package dial

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
)

const (
	// adviceTimeout limits the connection that an [Advisor] makes.
	adviceTimeout = 3 * time.Second
	// kubeadmCertDir is where kubeadm keeps the certificates of a control-plane node.
	kubeadmCertDir = "/etc/kubernetes/pki"
)

// An Advisor finds out which TLS flags a command lacks for a member. It makes a handshake of its own, because the error
// of a failed connection names one cause at most, and often only "EOF".
type Advisor struct {
	// Network and Address are as for [net.Dial].
	Network, Address string
	// TLS is the command's configuration. It is nil if the command uses plain text.
	TLS *tls.Config
	// FlagPrefix begins the names of the command's flags, as "from-" does in --from-cacert.
	FlagPrefix string

	// certDir replaces kubeadmCertDir in tests.
	certDir string
}

// Option returns an option that adds the advice to the error of a unary call that has got no connection.
func (a Advisor) Option() grpc.DialOption {
	return grpc.WithChainUnaryInterceptor(func(
		ctx context.Context, method string, req, reply any, conn *grpc.ClientConn, call grpc.UnaryInvoker, opts ...grpc.CallOption,
	) error {
		var reached peer.Peer
		err := call(ctx, method, req, reply, conn, append([]grpc.CallOption{grpc.Peer(&reached)}, opts...)...)
		if status.Code(err) != codes.Unavailable || reached.Addr != nil {
			return err
		}
		if advice := a.Advise(ctx); advice != "" {
			return status.Errorf(codes.Unavailable, "%s; %s", status.Convert(err).Message(), advice)
		}
		return err
	})
}

// Advise returns what the user must change, or "" if it finds nothing wrong with TLS.
func (a Advisor) Advise(ctx context.Context) string {
	h := a.shakeHands(ctx)
	secure := "https://"
	plain := "http://"
	if a.Network == "unix" {
		secure = "unixs://"
		plain = "unix://"
	}
	if a.TLS != nil && errors.As(h.err, new(tls.RecordHeaderError)) {
		return fmt.Sprintf("the member does not use TLS: connect to %s%s, without certificates", plain, a.Address)
	}
	if !h.hasServerCert {
		return ""
	}
	var advice, kubeadm []string
	if a.TLS == nil {
		advice = append(advice, fmt.Sprintf("the member uses TLS: connect to %s%s", secure, a.Address))
	}
	if h.isUnknownAuthority {
		advice = append(advice, fmt.Sprintf("set --%scacert to the authority of the member's certificate", a.FlagPrefix))
		kubeadm = a.kubeadmFlags("cacert", "etcd/ca.crt")
	}
	if h.nameErr != nil {
		text := fmt.Sprintf("use an address that the member's certificate names (%v)", h.nameErr)
		if a.FlagPrefix == "" {
			text += ", or set --tls-server-name"
		}
		advice = append(advice, text)
	}
	if h.lacksClientCert || h.isClientCertRefused() {
		text := fmt.Sprintf("set --%scert and --%[1]skey to a client certificate that the member trusts", a.FlagPrefix)
		if !h.lacksClientCert {
			text = "the member refuses the given certificate: " + text + " (a mirror's log says how to admit others than its --from-cert)"
		}
		advice = append(advice, text)
		kubeadm = append(kubeadm, a.kubeadmClientFlags()...)
	}
	if len(kubeadm) > 0 {
		advice = append(advice, "for kubeadm's member, run as root with "+strings.Join(kubeadm, " "))
	}
	return strings.Join(advice, "; ")
}

// kubeadmClientFlags returns the flags for one of kubeadm's client certificates. A node with an external etcd has only
// kube-apiserver's.
func (a Advisor) kubeadmClientFlags() []string {
	for _, name := range []string{"etcd/healthcheck-client", "apiserver-etcd-client"} {
		if flags := append(a.kubeadmFlags("cert", name+".crt"), a.kubeadmFlags("key", name+".key")...); len(flags) == 2 {
			return flags
		}
	}
	return nil
}

// kubeadmFlags returns the flag that names one of kubeadm's files, or nil if this machine lacks the file.
func (a Advisor) kubeadmFlags(flag, file string) []string {
	path := filepath.Join(cmp.Or(a.certDir, kubeadmCertDir), file)
	if _, err := os.Stat(path); err != nil {
		return nil
	}
	return []string{"--" + a.FlagPrefix + flag + "=" + path}
}

// A handshake holds what one TLS handshake has shown.
type handshake struct {
	hasServerCert      bool
	isUnknownAuthority bool
	// chainErr and nameErr say why the command would not accept the member's certificate.
	chainErr, nameErr error
	// lacksClientCert is set if the member has asked for a certificate, and the command has none.
	lacksClientCert bool
	sentClientCert  bool
	// err has ended the connection.
	err error
}

func (h *handshake) isClientCertRefused() bool {
	alert, ok := errors.AsType[*net.OpError](h.err)
	return h.sentClientCert && ok && alert.Op == "remote error"
}

// shakeHands connects with TLS, and sends no request. It goes on after a fault, so that it finds the next one too.
func (a Advisor) shakeHands(ctx context.Context) *handshake {
	ctx, cancel := context.WithTimeout(ctx, adviceTimeout)
	defer cancel()
	own := cmp.Or(a.TLS, &tls.Config{})
	h := &handshake{}
	host, _, err := net.SplitHostPort(a.Address)
	if err != nil || a.Network == "unix" {
		host = "localhost" // as in gRPC
	}
	host, _, _ = strings.Cut(host, "%") // A certificate names no IPv6 zone.
	cfg := own.Clone()
	cfg.ServerName = cmp.Or(own.ServerName, host)
	cfg.NextProtos = []string{"h2", "http/1.1"}
	cfg.InsecureSkipVerify = true
	cfg.VerifyConnection = func(state tls.ConnectionState) error {
		h.hasServerCert = true
		if !own.InsecureSkipVerify {
			h.verify(state.PeerCertificates, own.RootCAs, cfg.ServerName)
		}
		return nil
	}
	cfg.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
		h.lacksClientCert = len(own.Certificates) == 0 && own.GetClientCertificate == nil
		// Do not show the user's certificate to a server that is not verified.
		if len(own.Certificates) == 0 || h.chainErr != nil || h.nameErr != nil {
			return &tls.Certificate{}, nil
		}
		h.sentClientCert = true
		return &own.Certificates[0], nil
	}
	conn, err := (&tls.Dialer{Config: cfg}).DialContext(ctx, a.Network, a.Address)
	h.err = err
	if err != nil {
		return h
	}
	defer conn.Close()
	if h.sentClientCert {
		// In TLS 1.3 the refusal of a client's certificate follows the handshake.
		defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
		_, h.err = conn.Read(make([]byte, 1))
	}
	return h
}

// verify checks the member's certificates as the command would.
func (h *handshake) verify(chain []*x509.Certificate, roots *x509.CertPool, name string) {
	opts := x509.VerifyOptions{Roots: roots, Intermediates: x509.NewCertPool()}
	for _, cert := range chain[1:] {
		opts.Intermediates.AddCert(cert)
	}
	_, h.chainErr = chain[0].Verify(opts)
	h.isUnknownAuthority = errors.As(h.chainErr, new(x509.UnknownAuthorityError)) || errors.As(h.chainErr, new(x509.SystemRootsError))
	h.nameErr = chain[0].VerifyHostname(name)
}
