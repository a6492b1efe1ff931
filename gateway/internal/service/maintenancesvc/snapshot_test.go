package maintenancesvc

import (
	"bytes"
	"context"
	"crypto/sha256"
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
	for _, body := range []int{512, SnapshotChunkBytes - 1, SnapshotChunkBytes, SnapshotChunkBytes + 1, 3 * SnapshotChunkBytes, 5*SnapshotChunkBytes + 512} {
		for _, piece := range []int{1, 1000, SnapshotChunkBytes - 1, SnapshotChunkBytes, SnapshotChunkBytes + 1, 10 * SnapshotChunkBytes} {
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
					require.Len(t, r.Blob, SnapshotChunkBytes)
				}
			}
			require.Equal(t, file, got)
			require.Equal(t, sum[:], sink.got[len(sink.got)-1].Blob)
			require.Len(t, sink.got, (body+SnapshotChunkBytes-1)/SnapshotChunkBytes+1)
		}
	}
}

// A send that has timed out may still read its message (stall.Stream.SendMsg), while the store reuses its buffer.
func TestFailedSnapshotWriteRetainsNothing(t *testing.T) {
	sink := &snapshotSink{failAfter: 1}
	out := &snapshotSender{stream: sink, left: 3 * SnapshotChunkBytes, mayContinue: func() error { return nil }}
	page := bytes.Repeat([]byte{1}, 2*SnapshotChunkBytes)
	_, err := out.Write(page)
	require.ErrorIs(t, err, errGone)
	clear(page)
	require.Equal(t, SnapshotChunkBytes, bytes.Count(sink.unsent.Blob, []byte{1}))
}
