//go:build linux

package apiserver

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os/exec"
	"path/filepath"
)

const (
	// nodes is the number of simulated nodes. Each has one Lease and one Pod.
	nodes      = 100
	configMaps = 20

	core   = "/api/v1/namespaces/bench"
	leases = "/apis/coordination.k8s.io/v1/namespaces/bench/leases"
)

// A Call sends one request. i is the request's sequence number.
type Call func(ctx context.Context, i int) error

func (s *Server) send(ctx context.Context, method, path, format string, args ...any) error {
	return s.call(ctx, method, path, fmt.Sprintf(format, args...), io.Discard)
}

// Populate creates the benchmark's namespace, Leases, pods and ConfigMaps.
func (s *Server) Populate(ctx context.Context) error {
	err := s.send(ctx, http.MethodPost, "/api/v1/namespaces", `{"metadata":{"name":"bench"}}`)
	for i := 0; i < nodes && err == nil; i++ {
		err = errors.Join(
			s.send(ctx, http.MethodPost, leases, `{"metadata":{"name":"o%d"}}`, i),
			s.send(ctx, http.MethodPost, core+"/pods", `{"metadata":{"name":"o%d"},"spec":{"containers":[{"name":"web","image":"web:1"}]}}`, i))
		if i < configMaps && err == nil {
			err = s.send(ctx, http.MethodPost, core+"/configmaps", `{"metadata":{"name":"o%d"},"data":{"a":"b"}}`, i)
		}
	}
	return err
}

// Renew simulates a renewal by patching a Lease object.
func (s *Server) Renew(ctx context.Context, i int) error {
	return s.send(ctx, http.MethodPatch, fmt.Sprint(leases, "/o", i%nodes), `{"spec":{"holderIdentity":"%d"}}`, i)
}

// Get is a consistent read of a config map.
func (s *Server) Get(ctx context.Context, i int) error {
	return s.send(ctx, http.MethodGet, fmt.Sprint(core, "/configmaps/o", i%configMaps), "")
}

// List requests a consistent list of the config maps.
func (s *Server) List(ctx context.Context, _ int) error {
	return s.send(ctx, http.MethodGet, core+"/configmaps?limit=500", "")
}

// Kubectl runs "kubectl get configmaps".
func (s *Server) Kubectl(ctx context.Context, _ int) error {
	out, err := exec.CommandContext(ctx, "kubectl", "get", "configmaps", "--namespace=bench", "--kubeconfig=/dev/null", "--server="+s.api.Base,
		"--token="+s.api.Token, "--certificate-authority="+s.api.CAPath, "--cache-dir="+filepath.Join(s.dir, "cache")).CombinedOutput()
	if err != nil {
		return fmt.Errorf("kubectl failed: %w: %s", err, out)
	}
	return nil
}

// Mixed cycles through four kinds of writes and one read.
func (s *Server) Mixed(ctx context.Context, i int) error {
	switch n := i / 5; i % 5 {
	case 0:
		return s.Renew(ctx, n)
	case 1:
		return s.send(ctx, http.MethodPatch, fmt.Sprint(core, "/pods/o", n%nodes, "/status"), `{"status":{"message":"%d"}}`, n)
	case 2:
		return s.send(ctx, http.MethodPost, core+"/events",
			`{"metadata":{"generateName":"e%d-"},"involvedObject":{"kind":"Pod","namespace":"bench","name":"o0"},"reason":"Started"}`, n)
	case 3:
		return s.Get(ctx, n)
	default:
		return s.send(ctx, http.MethodPatch, fmt.Sprint(core, "/configmaps/o", n%configMaps), `{"data":{"a":"%d"}}`, n)
	}
}
