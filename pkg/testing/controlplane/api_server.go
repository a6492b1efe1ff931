package controlplane

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os/exec"
	"slices"
	"time"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/testing/certs"
	"github.com/pebbledash/pebbledash/pkg/testing/kubeclient"
	"github.com/pebbledash/pebbledash/pkg/testing/ports"
	"github.com/pebbledash/pebbledash/pkg/testing/server/subprocess"
)

const (
	// startTimeout is how long kube-apiserver may take to start. It allows for a busy machine.
	startTimeout = 3 * time.Minute
	pollInterval = 100 * time.Millisecond
)

// An APIServer is a kube-apiserver on a free port, without controllers and nodes.
type APIServer struct {
	// Client has an administrator's token.
	kubeclient.Client
	// CAPath is the certificate by which clients verify the server.
	CAPath  string
	LogPath string

	process *subprocess.Process
}

// StartAPIServer starts kube-apiserver with its files in dir, and returns when it is ready. The flags must name its store.
func StartAPIServer(ctx context.Context, binary, dir string, flags ...string) (*APIServer, error) {
	creds, err := certs.NewKubernetes(dir)
	if err != nil {
		return nil, err
	}
	token := creds.AddUser("admin", "system:masters")
	if err := creds.WriteTokens(); err != nil {
		return nil, err
	}
	addresses, err := ports.Free(1)
	if err != nil {
		return nil, err
	}
	_, port, _ := net.SplitHostPort(addresses[0])
	s := &APIServer{
		Client: kubeclient.New("https://"+addresses[0], token, creds.Certificate()),
		CAPath: creds.Path("ca.crt"), LogPath: creds.Path("kube-apiserver.log"),
	}
	// The last value of a flag counts.
	cmd := exec.Command(binary, slices.Concat(creds.APIServerFlags(), []string{"--secure-port=" + port}, flags)...)
	if s.process, err = subprocess.Start("kube-apiserver", cmd, s.LogPath); err != nil {
		return nil, err
	}
	if err := s.awaitReady(ctx); err != nil {
		return nil, errors.Join(err, s.Kill())
	}
	return s, nil
}

func (s *APIServer) awaitReady(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	for s.Status(ctx, "/readyz") != http.StatusOK {
		if err := s.process.CheckRunning(); err != nil {
			return err
		}
		if err := clock.Sleep(ctx, clock.Real{}, pollInterval); err != nil {
			return fmt.Errorf("kube-apiserver is not ready: %w; last log lines:\n%s", err, subprocess.LogTail(s.LogPath))
		}
	}
	return nil
}

// Kill kills kube-apiserver. A graceful shutdown would wait for its watches to end.
func (s *APIServer) Kill() error { return s.process.Kill() }
