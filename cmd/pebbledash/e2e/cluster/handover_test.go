package cluster

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
)

// handover stops the leader with SIGTERM, and starts it again.
func (s *session) handover() string {
	s.t.Helper()
	var timeout time.Duration
	for _, flag := range s.flags {
		if ms, ok := strings.CutPrefix(flag, "--election-timeout="); ok {
			var err error
			timeout, err = time.ParseDuration(ms + "ms")
			require.NoError(s.t, err)
		}
	}
	s.awaitLeader()
	old := s.lastLeader
	elected, gone := s.terminateLeader(old)
	s.start([]string{old.name}, "existing", nil, "")
	s.t.Logf("a new leader after %v, the old one gone after %v", elected, gone)
	if elected > timeout/2 || gone > timeout/2 {
		return fmt.Sprintf("a new leader after %v, the old one gone after %v\n", elected, gone)
	}
	return "a new leader at a greater term, and the old one gone, within half of an election timeout\n"
}

// terminateLeader sends SIGTERM to the leader. It returns how long the other members took to report a new leader, and
// how long the old leader took to exit.
func (s *session) terminateLeader(old *member) (elected, gone time.Duration) {
	s.t.Helper()
	before, err := s.status(old)
	require.NoError(s.t, err)
	others := slices.DeleteFunc(s.running(), func(m *member) bool { return m == old })
	took := make([]time.Duration, len(others))
	errs := make([]error, len(others))
	began := s.clk.Now()
	require.NoError(s.t, old.srv.Signal(syscall.SIGTERM))
	var all sync.WaitGroup
	for i, m := range others {
		all.Go(func() { took[i], errs[i] = s.awaitNewLeader(m, before, began) })
	}
	<-old.srv.Exited()
	gone = s.clk.Since(began)
	all.Wait()
	for _, err := range errs {
		require.NoError(s.t, err)
	}
	return slices.Max(took), gone
}

// awaitNewLeader waits until m reports a new leader in a later term, and returns time.Since(began).
func (s *session) awaitNewLeader(m *member, before *pb.StatusResponse, began time.Time) (time.Duration, error) {
	conn, err := grpc.NewClient("passthrough:///"+strings.TrimPrefix(m.client, "http://"),
		grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		return 0, err
	}
	defer func() { _ = conn.Close() }()
	for s.clk.Since(began) < testTimeout {
		r, err := pb.NewMaintenanceClient(conn).Status(s.t.Context(), &pb.StatusRequest{})
		if err != nil {
			return 0, err
		}
		if r.Leader != 0 && r.Leader != before.Leader && r.RaftTerm > before.RaftTerm {
			return s.clk.Since(began), nil
		}
		<-s.clk.After(pollInterval / 4)
	}
	return 0, fmt.Errorf("%s did not report a new leader", m.name)
}
