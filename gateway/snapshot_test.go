package gateway

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"io"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/pkg/testing/seeds"
)

// snapshotSink is a stream that records its messages. If fail is positive, Send fails after that many
// messages.
type snapshotSink struct {
	grpc.ServerStreamingServer[pb.SnapshotResponse]
	got       []*pb.SnapshotResponse
	failAfter int
	// unsent is the message for which Send failed.
	unsent *pb.SnapshotResponse
}

var errGone = status.Error(codes.Unavailable, "the client is gone")

func (s *snapshotSink) Context() context.Context { return context.Background() }

func (s *snapshotSink) Send(r *pb.SnapshotResponse) error {
	if s.failAfter > 0 && len(s.got) == s.failAfter {
		s.unsent = r
		return errGone
	}
	s.got = append(s.got, &pb.SnapshotResponse{
		RemainingBytes: r.RemainingBytes, Blob: bytes.Clone(r.Blob), Version: r.Version,
	})
	return nil
}

// TestSnapshotMessages checks how a snapshot is split into messages, for various file and write sizes. Only the last
// data message may be short, and the checksum must come separately.
func TestSnapshotMessages(t *testing.T) {
	seed := seeds.First()
	t.Logf("seed %d", seed)
	rng := rand.New(rand.NewPCG(seed, 1))
	for _, body := range []int{512, snapshotChunkBytes - 1, snapshotChunkBytes, snapshotChunkBytes + 1, 3 * snapshotChunkBytes, 5*snapshotChunkBytes + 512} {
		for _, piece := range []int{1, 1000, snapshotChunkBytes - 1, snapshotChunkBytes, snapshotChunkBytes + 1, 10 * snapshotChunkBytes} {
			file := make([]byte, body)
			for i := range file {
				file[i] = byte(rng.Uint32())
			}
			sum := sha256.Sum256(file)
			file = append(file, sum[:]...)
			sink := &snapshotSink{}
			out := &snapshotSender{stream: sink, version: "3.7.0", left: int64(len(file)), mayContinue: func() error { return nil }}
			for rest := file[:body]; len(rest) > 0; {
				n := min(1+rng.IntN(piece), len(rest))
				written, err := out.Write(rest[:n])
				require.NoError(t, err)
				require.Equal(t, n, written)
				rest = rest[n:]
			}
			_, err := out.Write(file[body:])
			require.NoError(t, err)
			require.NoError(t, out.flush())
			require.Zero(t, out.left)

			var got []byte
			for i, r := range sink.got {
				got = append(got, r.Blob...)
				require.Equal(t, "3.7.0", r.Version)
				require.EqualValues(t, max(body-len(got), 0), r.RemainingBytes)
				if i < len(sink.got)-2 {
					require.Len(t, r.Blob, snapshotChunkBytes)
				}
			}
			require.Equal(t, file, got)
			require.Equal(t, sum[:], sink.got[len(sink.got)-1].Blob)
			require.Len(t, sink.got, (body+snapshotChunkBytes-1)/snapshotChunkBytes+1)
		}
	}
}

// A send that has timed out may still read its message (guardedStream.SendMsg), while the store reuses its buffer.
func TestFailedSnapshotWriteRetainsNothing(t *testing.T) {
	sink := &snapshotSink{failAfter: 1}
	out := &snapshotSender{stream: sink, left: 3 * snapshotChunkBytes, mayContinue: func() error { return nil }}
	page := bytes.Repeat([]byte{1}, 2*snapshotChunkBytes)
	_, err := out.Write(page)
	require.ErrorIs(t, err, errGone)
	clear(page)
	require.Equal(t, snapshotChunkBytes, bytes.Count(sink.unsent.Blob, []byte{1}))
}

// The stream ends with an error in three cases: the store fails midway, the store writes less than it announced, or the
// client disconnects.
func TestSnapshotFails(t *testing.T) {
	broken := errors.New("the disk is gone")
	page := make([]byte, snapshotChunkBytes)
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
				return c.write(begin(3*snapshotChunkBytes + snapshotChecksumBytes))
			}
			s := New(Config{}, store)
			t.Cleanup(s.Close)
			sink := &snapshotSink{failAfter: c.fail}
			require.ErrorContains(t, (&maintenanceServer{serviceBase: s.serviceBase, stalls: s.stalls}).Snapshot(&pb.SnapshotRequest{}, sink), c.want)
			require.Len(t, sink.got, c.sent, "a failed snapshot must not send a checksum")
		})
	}
}
