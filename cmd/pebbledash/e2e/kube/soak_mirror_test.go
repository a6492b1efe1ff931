//go:build linux

package kube

import (
	"context"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/gateway/migrationpb"
)

// soakMirrorName names the mirror's log, its data directory and its samples.
const soakMirrorName = "mirror"

// mirrorURL returns a URL of the mirror, which has the ports that a fourth member would have.
func (s *soak) mirrorURL(port int) string { return s.scheme() + address(port, len(s.store)) }

// startMirror starts a mirror of the cluster. It gets no faults of its own, so that a leak would show.
func (s *soak) startMirror(t *testing.T) {
	t.Helper()
	certificate := s.creds.path("server.crt")
	key := s.creds.path("server.key")
	s.mirror = startProcess(t, s.dir, soakMirrorName, s.bin.store, "mirror",
		"--data-dir="+filepath.Join(s.dir, soakMirrorName+".data"),
		"--listen-client-urls="+s.mirrorURL(clientPort), "--cert-file="+certificate, "--key-file="+key,
		"--from="+strings.Join(s.endpoints(clientPort), ","),
		"--from-cacert="+s.creds.path("ca.crt"), "--from-cert="+certificate, "--from-key="+key, "--admit-all-certs",
		"--etcd-prefix="+s.prefix(), soakHistoryFlag)
	s.mirror.waitLog(t, 0, "ready to serve client requests", stepTimeout)
}

// requireMirrorInStep waits until the mirror has the cluster's revision, and compares their hashes.
func (s *soak) requireMirrorInStep(t *testing.T) {
	t.Helper()
	revision := s.revisionNow(t)
	client := s.storeClient(t, s.mirrorURL(clientPort))
	defer client.Close()
	standby := migrationpb.NewStandbyClient(client.ActiveConnection())
	poll(t, stepTimeout, "the mirror to be in step", func(ctx context.Context) bool {
		s.mirror.check(t)
		status, err := standby.Status(ctx, &migrationpb.StandbyStatusRequest{})
		require.NoError(t, err)
		require.Empty(t, status.EarlierCopies, "the mirror took a fault for a replaced source")
		require.Empty(t, status.Gaps, "the mirror fell behind a compaction")
		return status.State == migrationpb.StandbyStatus_IN_STEP && status.Revision >= revision
	})
	runProgram(t, s.bin.store, append([]string{"mirror", "compare", "--endpoints=" + s.mirrorURL(clientPort)}, s.memberFlags(0)[1:]...)...)
}
