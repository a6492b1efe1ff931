package gateway

import (
	"context"
	"errors"
	"io"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/gateway/internal/service/maintenancesvc"
)

// countingSink counts the messages of a snapshot. If failAfter is positive, Send fails after that many.
type countingSink struct {
	grpc.ServerStreamingServer[pb.SnapshotResponse]
	sent, failAfter int
}

func (s *countingSink) Context() context.Context { return context.Background() }

func (s *countingSink) Send(*pb.SnapshotResponse) error {
	if s.failAfter > 0 && s.sent == s.failAfter {
		return status.Error(codes.Unavailable, "the client is gone")
	}
	s.sent++
	return nil
}

// The stream ends with an error in three cases: the store fails midway, the store writes less than it announced, or the
// client disconnects.
func TestSnapshotFails(t *testing.T) {
	broken := errors.New("the disk is gone")
	page := make([]byte, maintenancesvc.SnapshotChunkBytes)
	for _, c := range []struct {
		name  string
		fail  int
		write func(io.Writer) error
		want  string
		sent  int
	}{
		{"store", 0, func(w io.Writer) error { _, err := w.Write(page); return errors.Join(err, broken) }, broken.Error(), 1},
		{"short", 0, func(w io.Writer) error { _, err := w.Write(page); return err }, "differs from the snapshot's size", 1},
		{"client", 1, func(w io.Writer) error {
			_, err := w.Write(page)
			if err == nil {
				_, err = w.Write(page)
			}
			return err
		}, "the client is gone", 1},
	} {
		t.Run(c.name, func(t *testing.T) {
			store := newFakeStore()
			store.snapshot = func(begin func(int64) io.Writer) error {
				return c.write(begin(3*maintenancesvc.SnapshotChunkBytes + maintenancesvc.SnapshotChecksumBytes))
			}
			s := New(Config{}, store)
			t.Cleanup(s.Close)
			sink := &countingSink{failAfter: c.fail}
			require.ErrorContains(t, s.newMaintenanceService().Snapshot(&pb.SnapshotRequest{}, sink), c.want)
			require.Equal(t, c.sent, sink.sent, "a failed snapshot must not send a checksum")
		})
	}
}
