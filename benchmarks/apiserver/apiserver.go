//go:build linux

package apiserver

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"time"

	"github.com/pebbledash/pebbledash/benchmarks/kubemark/exposition"
	"github.com/pebbledash/pebbledash/benchmarks/openloop"
	"github.com/pebbledash/pebbledash/benchmarks/process"
	"github.com/pebbledash/pebbledash/pkg/testing/certs"
	"github.com/pebbledash/pebbledash/pkg/testing/ports"
	"github.com/pebbledash/pebbledash/pkg/testing/server/subprocess"
)

// startTimeout is how long kube-apiserver may take to start. It allows for a busy machine.
const startTimeout = 3 * time.Minute

// Server is a running kube-apiserver.
type Server struct {
	url, token string
	ca         *certs.Authority
	client     *http.Client
	child      *subprocess.Process
}

// Start starts kube-apiserver with its files in dir, and returns when it is ready.
func Start(ctx context.Context, binary, dir string, store process.Cluster) (*Server, error) {
	ca, err := certs.New(dir, "benchmark")
	if err != nil {
		return nil, err
	}
	addresses, err := ports.Free(1)
	if err != nil {
		return nil, err
	}
	host, port, _ := net.SplitHostPort(addresses[0])
	s := &Server{url: "https://" + addresses[0], token: rand.Text(), ca: ca}
	s.client = &http.Client{Transport: &http.Transport{TLSClientConfig: ca.Anonymous(), ForceAttemptHTTP2: true}}
	err = errors.Join(ca.Issue("server", "kube-apiserver", host), os.WriteFile(ca.Path("tokens"), []byte(s.token+",admin,admin,system:masters\n"), 0o600))
	if err != nil {
		return nil, err
	}
	cmd := exec.Command(binary,
		"--bind-address="+host, "--secure-port="+port, "--advertise-address="+host, "--endpoint-reconciler-type=none",
		"--tls-cert-file="+ca.Path("server.crt"), "--tls-private-key-file="+ca.Path("server.key"),
		"--token-auth-file="+ca.Path("tokens"), "--authorization-mode=Node,RBAC", "--disable-admission-plugins=ServiceAccount",
		"--service-account-issuer=https://kubernetes.default.svc", "--service-cluster-ip-range=10.96.0.0/16",
		"--service-account-key-file="+ca.Path("server.crt"), "--service-account-signing-key-file="+ca.Path("server.key"))
	cmd.Args = append(cmd.Args, store.APIServerArgs()...)
	log := ca.Path("kube-apiserver.log")
	if s.child, err = subprocess.Start("kube-apiserver", cmd, log); err != nil {
		return nil, err
	}
	if err := s.awaitReady(ctx); err != nil {
		s.Stop()
		return nil, fmt.Errorf("kube-apiserver: %w\n%s", err, subprocess.LogTail(log))
	}
	return s, nil
}

func (s *Server) awaitReady(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	for s.call(ctx, http.MethodGet, "/readyz", "", io.Discard) != nil {
		select {
		case <-s.child.Exited:
			return errors.New("the process exited before it was ready")
		default:
		}
		if err := openloop.Sleep(ctx, 200*time.Millisecond); err != nil {
			return err
		}
	}
	return nil
}

// Stop kills kube-apiserver, because a graceful shutdown would wait for its watches to end.
func (s *Server) Stop() { _ = s.child.Kill() }

// call sends one request, and copies the answer to out.
func (s *Server) call(ctx context.Context, method, path, body string, out io.Writer) error {
	req, err := http.NewRequestWithContext(ctx, method, s.url+path, strings.NewReader(body))
	if err != nil {
		return err
	}
	req.Header.Set("Authorization", "Bearer "+s.token)
	if method == http.MethodPatch {
		req.Header.Set("Content-Type", "application/merge-patch+json")
	}
	resp, err := s.client.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if resp.StatusCode >= http.StatusMultipleChoices {
		reason, _ := io.ReadAll(resp.Body)
		return fmt.Errorf("%s %s returned status %s: %s", method, path, resp.Status, reason)
	}
	_, err = io.Copy(out, resp.Body)
	return err
}

// CacheWaits returns how long reads have waited in total for kube-apiserver's watch cache, and the number of waits.
func (s *Server) CacheWaits(ctx context.Context) (seconds, count float64, err error) {
	const name = "apiserver_watch_cache_read_wait_seconds"
	var text strings.Builder
	if err := s.call(ctx, http.MethodGet, "/metrics", "", &text); err != nil {
		return 0, 0, err
	}
	samples, err := exposition.Parse(strings.NewReader(text.String()), func(n string) bool { return strings.HasPrefix(n, name) })
	sums := map[string]float64{}
	for _, sample := range samples {
		if sample.Labels["resource"] == "configmaps" {
			sums[sample.Name] += sample.Value
		}
	}
	return sums[name+"_sum"], sums[name+"_count"], err
}
