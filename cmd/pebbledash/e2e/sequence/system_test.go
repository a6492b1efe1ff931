package sequence

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

const (
	// requestTimeout is how long the test waits for a server before failing.
	requestTimeout = 30 * time.Second
	pollInterval   = 2 * time.Millisecond
	// maxMessageBytes exceeds the size of any response.
	maxMessageBytes = 256 << 20
)

// kind describes how to run a program.
type kind struct {
	name    string
	binary  string
	members int
	args    []string
	// allowEtcdQuirks makes the test allow for etcd's known quirks, such as stale leases on a member.
	allowEtcdQuirks bool
}

// system is a running server or cluster. The embedded kind describes how it is started.
type system struct {
	kind
	clk          clock.Clock
	servers      []*server.Server
	conns        []*grpc.ClientConn
	watchStreams []*watchStream
	// reachedRevisions holds the latest revision that each member is known to have reached.
	reachedRevisions []int64
	// lagWaits counts how often waitForRevision had to wait for a lagging member.
	lagWaits int
}

// open starts a system on empty data.
func open(ctx context.Context, k kind, folder string) (*system, error) {
	folder, err := os.MkdirTemp(folder, strings.ReplaceAll(k.name, " ", "-")+"-")
	if err != nil {
		return nil, err
	}
	s := &system{kind: k, clk: clock.Real{}, reachedRevisions: make([]int64, k.members)}
	s.servers, err = server.StartCluster(ctx, server.Config{Binary: k.binary, DataDir: folder, Args: k.args}, k.members)
	if err != nil {
		return nil, err
	}
	for _, srv := range s.servers {
		conn, err := grpc.NewClient("passthrough:///"+strings.TrimPrefix(srv.Endpoint(), "http://"),
			grpc.WithTransportCredentials(insecure.NewCredentials()),
			grpc.WithDefaultCallOptions(
				grpc.MaxCallRecvMsgSize(maxMessageBytes), grpc.MaxCallSendMsgSize(maxMessageBytes)))
		if err != nil {
			return nil, errors.Join(err, s.close())
		}
		s.conns = append(s.conns, conn)
	}
	for i := range numWatchStreams {
		ws, err := newWatchStream(s.conns[i%k.members])
		if err != nil {
			return nil, errors.Join(err, s.close())
		}
		s.watchStreams = append(s.watchStreams, ws)
	}
	return s, nil
}

func (s *system) close() error {
	var errs []error
	for _, ws := range s.watchStreams {
		ws.close()
	}
	for _, c := range s.conns {
		errs = append(errs, c.Close())
	}
	for _, srv := range s.servers {
		errs = append(errs, srv.Kill())
	}
	return errors.Join(errs...)
}

// logs returns the last lines of each member's log.
func (s *system) logs() string {
	var b strings.Builder
	for _, srv := range s.servers {
		fmt.Fprintf(&b, "%s, the log of %s ends:\n%s", s.name, srv.LogPath(), srv.LogTail())
	}
	return b.String()
}

// memberFor returns the index of the member that receives a step. Each watch stream is tied to one member.
func (s *system) memberFor(st step) int {
	switch st.req.(type) {
	case *pb.WatchCreateRequest, *pb.WatchCancelRequest:
		return st.streamIndex % s.members
	default:
		return st.member % s.members
	}
}

// waitForRevision waits until a member's serializable reads have reached a revision.
func (s *system) waitForRevision(ctx context.Context, member int, revision int64, force bool) error {
	if s.reachedRevisions[member] >= revision && !force {
		return nil
	}
	kv := pb.NewKVClient(s.conns[member])
	r := &pb.RangeRequest{Key: []byte{0}, RangeEnd: []byte{0}, CountOnly: true}
	for behind := false; ; r.Serializable = true {
		resp, err := kv.Range(ctx, r)
		if err != nil {
			return fmt.Errorf("%s: settle m%d: %w", s.name, member+1, err)
		}
		switch {
		case resp.Header.Revision > revision:
			return fmt.Errorf("%s: m%d is at revision %d, but the last revision is %d", s.name, member+1, resp.Header.Revision, revision)
		case resp.Header.Revision < revision && !r.Serializable:
			return fmt.Errorf("%s: a linearizable read at m%d shows revision %d, but the last revision is %d", s.name, member+1, resp.Header.Revision, revision)
		case resp.Header.Revision == revision && r.Serializable:
			s.reachedRevisions[member] = revision
			return nil
		case r.Serializable && !behind:
			behind = true
			s.lagWaits++
		}
		if r.Serializable {
			select {
			case <-s.clk.After(pollInterval):
			case <-ctx.Done():
				return fmt.Errorf("%s: m%d still shows revision %d in a serializable read, want %d",
					s.name, member+1, resp.Header.Revision, revision)
			}
		}
	}
}

// do sends a step.
func (s *system) do(ctx context.Context, st step) answer {
	member := s.memberFor(st)
	switch r := st.req.(type) {
	case *pb.WatchCreateRequest:
		return s.watchStreams[st.streamIndex].create(ctx, st.watch, r)
	case *pb.WatchCancelRequest:
		return s.watchStreams[st.streamIndex].cancel(ctx, st.watch)
	default:
		return send(ctx, s.conns[member], st)
	}
}
