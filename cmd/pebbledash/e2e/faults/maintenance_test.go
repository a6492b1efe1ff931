//go:build linux

package faults

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

const (
	// degradedDuration is how long the test keeps a member paused or slow. downtime is how long it keeps a member down.
	degradedDuration, downtime = 5 * time.Second, 10 * time.Second
	// slowRate is the bandwidth of a slow link in each direction.
	slowRate = "2mbit"
)

// maintenanceTasks are routine operations. A task that affects one member picks the leader, which is the worst case for
// clients.
var maintenanceTasks = []struct {
	name string
	do   func(*statefulSet)
}{
	{"rolling update", (*statefulSet).update},
	{"node drained", (*statefulSet).drain},
	{"member replaced", (*statefulSet).replaceLeader},
	{"certificates renewed", (*statefulSet).rotateCerts},
	{"VM paused", (*statefulSet).pauseLeader},
	{"slow disk", (*statefulSet).slowDisks},
	{"slow link", (*statefulSet).slowLinks},
	{"power cut", (*statefulSet).cutPower},
}

// update replaces the pods from the last to the first, like the StatefulSet controller.
func (s *statefulSet) update() {
	for _, p := range slices.Backward(s.pods) {
		p.delete()
		p.start()
		s.awaitReady(seconds(s.manifest.Spec.MinReadySeconds)/s.speedup, p)
	}
}

// drain evicts the leader's pod, as draining its node would. The pod's address stays unreachable for a while,
// to simulate the time that it takes to attach the pod's volume to another node.
func (s *statefulSet) drain() {
	p, _ := s.roles()
	p.delete()
	require.NoError(s.t, s.isolate(p.node))
	<-s.clk.After(downtime / s.speedup)
	require.NoError(s.t, s.forEachLink([]int{p.node}, true, s.restoreLink))
	p.start()
}

// replaceLeader destroys the leader's pod and volume, and follows docs/operations/replace-member.md.
func (s *statefulSet) replaceLeader() {
	p, via := s.roles()
	status, err := s.status(s.t.Context(), p.member)
	require.NoError(s.t, err)
	p.stopSupervising()
	require.NoError(s.t, s.kill(p.member))
	require.NoError(s.t, os.RemoveAll(p.srv.DataDir()))
	// step retries call until it succeeds. errAlreadyDone counts as success: it shows that an earlier attempt took
	// effect despite a timeout.
	step := func(errAlreadyDone error, call func(context.Context) (any, error)) {
		s.await(func(ctx context.Context) error {
			if _, err := call(ctx); !errors.Is(err, errAlreadyDone) {
				return err
			}
			return nil
		})
	}
	step(rpctypes.ErrMemberNotFound, func(ctx context.Context) (any, error) {
		return via.lib.MemberRemove(ctx, status.Header.MemberId)
	})
	step(rpctypes.ErrPeerURLExist, func(ctx context.Context) (any, error) {
		return via.lib.MemberAddAsLearner(ctx, []string{p.peerURL()})
	})
	p.start("--initial-cluster-state=existing")
	step(rpctypes.ErrMemberNotLearner, func(ctx context.Context) (any, error) {
		status, err := s.status(ctx, p.member)
		if err != nil {
			return nil, err
		}
		return via.lib.MemberPromote(ctx, status.Header.MemberId)
	})
}

// rotateCerts replaces all certificates, and waits until every member presents its new certificate to clients.
func (s *statefulSet) rotateCerts() {
	s.issue()
	for _, p := range s.pods {
		want, err := tls.LoadX509KeyPair(p.flag("cert-file"), p.flag("key-file"))
		require.NoError(s.t, err)
		s.await(func(ctx context.Context) error {
			conn, err := (&tls.Dialer{Config: s.clientTLS}).DialContext(ctx, "tcp", p.port("client"))
			if err != nil {
				return err
			}
			defer conn.Close()
			if !conn.(*tls.Conn).ConnectionState().PeerCertificates[0].Equal(want.Leaf) {
				return fmt.Errorf("%s still presents its old certificate", p.name)
			}
			return nil
		})
	}
}

func (s *statefulSet) pauseLeader() {
	p, _ := s.roles()
	require.NoError(s.t, s.pause(p.member))
	<-s.clk.After(degradedDuration)
	require.NoError(s.t, s.resume(p.member))
}

// slowDisks slows the disk of a follower, and then that of the leader.
func (s *statefulSet) slowDisks() {
	leader, follower := s.roles()
	for _, p := range []*pod{follower, leader} {
		require.NoError(s.t, p.disk.throttle(slowWrites))
		<-s.clk.After(degradedDuration)
		require.NoError(s.t, p.disk.throttle(0))
	}
}

// slowLinks slows the network link of a follower, and then that of the leader.
func (s *statefulSet) slowLinks() {
	leader, follower := s.roles()
	for _, p := range []*pod{follower, leader} {
		require.NoError(s.t, s.limit(p.node, slowRate))
		<-s.clk.After(degradedDuration)
		require.NoError(s.t, s.limit(p.node, "10gbit"))
	}
}

// cutPower kills all members. It restarts the first member at once, and the others after a delay.
func (s *statefulSet) cutPower() {
	for _, p := range s.pods {
		p.stopSupervising()
	}
	require.NoError(s.t, s.kill(s.members...))
	s.pods[0].start()
	<-s.clk.After(downtime / s.speedup)
	for _, p := range s.pods[1:] {
		p.start()
	}
}
