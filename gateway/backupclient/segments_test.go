package backupclient

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/pebbledash/pebbledash/gateway/backuppb"
	"github.com/pebbledash/pebbledash/gateway/dial"
	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/backup"
)

// If the last segment before a shutdown cannot be stored, the log must say so.
func TestLastSegmentFails(t *testing.T) {
	var log strings.Builder
	f := NewFollower(FollowConfig{
		Dial:     func() (dial.Config, error) { return dial.Config{}, errors.New("no certificate") },
		Interval: time.Hour, Clock: clock.Real{}, Logger: slog.New(slog.NewTextHandler(&log, nil)), Registerer: prometheus.NewRegistry(),
	})
	f.next = &position{}
	stopped, stop := context.WithCancel(t.Context())
	stop()
	(&segmenter{Follower: f}).run(stopped)
	require.Contains(t, log.String(), "no certificate")
}

// "backup follow" fetches one last segment before it exits. If the connected member hangs, the segment must come from
// another member.
func TestLastSegmentWithFrozenMember(t *testing.T) {
	healthy := serve(t, &backuppb.Backup_ServiceDesc, fakeMember{})
	for name, frozen := range map[string]func(*testing.T) *grpc.ClientConn{
		"before the segment": frozenConn, "within the segment": connFrozenAfterHead,
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f, line := followerOf(t, healthy), backup.LineName("")
				f.next = &position{line, backup.Mark{Revision: 1}}
				r, err := backup.OpenOrCreate(t.Context(), f.cfg.Repository)
				require.NoError(t, err)
				s := &segmenter{Follower: f, repository: r, conn: frozen(t)}
				defer s.disconnect()
				s.storeLast(t.Context())
				segments, err := r.Segments(t.Context(), line)
				require.NoError(t, err)
				require.Len(t, segments, 1)
			})
		})
	}
}

// connFrozenAfterHead returns a connection on which every stream of changes hangs after its first chunk.
func connFrozenAfterHead(t *testing.T) *grpc.ClientConn {
	t.Helper()
	return fakeConn(t, func(ctx context.Context) (grpc.ClientStream, error) {
		responses, err := changesAfter(1)
		return &hangingStream{done: ctx.Done(), responses: responses}, err
	})
}

// hangingStream delivers its responses, and then hangs until done is closed.
type hangingStream struct {
	grpc.ClientStream
	done      <-chan struct{}
	responses []*backuppb.ChangesResponse
}

func (*hangingStream) SendMsg(any) error { return nil }
func (*hangingStream) CloseSend() error  { return nil }

func (s *hangingStream) RecvMsg(m any) error {
	if len(s.responses) == 0 {
		<-s.done
		return context.Canceled
	}
	proto.Merge(m.(proto.Message), s.responses[0])
	s.responses = s.responses[1:]
	return nil
}
