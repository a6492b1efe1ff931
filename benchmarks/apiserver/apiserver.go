//go:build linux

package apiserver

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"strings"

	"github.com/pebbledash/pebbledash/benchmarks/kubemark/exposition"
	"github.com/pebbledash/pebbledash/benchmarks/process"
	"github.com/pebbledash/pebbledash/pkg/testing/controlplane"
)

// Server is a running kube-apiserver.
type Server struct {
	api *controlplane.APIServer
	dir string
}

// Start starts kube-apiserver with its files in dir, and returns when it is ready.
func Start(ctx context.Context, binary, dir string, store process.Cluster) (*Server, error) {
	flags := []string{"--endpoint-reconciler-type=none", "--disable-admission-plugins=ServiceAccount"}
	api, err := controlplane.StartAPIServer(ctx, binary, dir, append(flags, store.APIServerArgs()...)...)
	if err != nil {
		return nil, err
	}
	return &Server{api: api, dir: dir}, nil
}

// Stop kills kube-apiserver.
func (s *Server) Stop() { _ = s.api.Kill() }

// call sends one request, and copies the answer to out.
func (s *Server) call(ctx context.Context, method, path, body string, out io.Writer) error {
	contentType := "application/json"
	if method == http.MethodPatch {
		contentType = "application/merge-patch+json"
	}
	resp, err := s.api.Open(ctx, method, path, contentType, body)
	if err != nil {
		return fmt.Errorf("%s %s: %w", method, path, err)
	}
	defer resp.Body.Close()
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
