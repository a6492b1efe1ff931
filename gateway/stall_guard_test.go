package gateway

import (
	"context"
	"io"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/gateway/internal/service/maintenancesvc"
	"github.com/pebbledash/pebbledash/gateway/internal/stall"
	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/evaluate"
)

// The server must abort a list or a snapshot if the client stays connected but reads nothing. A client that is merely
// slow must receive everything.
func TestStalledClientReleasesStore(t *testing.T) {
	const chunks = 600 // This exceeds what the client's largest window and the sockets can hold.
	chunk := make([]byte, 64<<10)
	store := newFakeStore()
	manual := clock.NewManual(time.Unix(1, 0))
	sent := make(chan struct{})
	ended := make(chan error, 1)
	next := func(send func() error) error {
		if err := send(); err != nil {
			ended <- err
			return err
		}
		select {
		case sent <- struct{}{}:
		case <-t.Context().Done():
		}
		return nil
	}
	store.stream = func(_ context.Context, _ *evaluate.Range, emit func(...*mvccpb.KeyValue) error) (evaluate.Result, error) {
		for range chunks {
			if err := next(func() error { return emit(&mvccpb.KeyValue{Key: []byte("k"), Value: chunk}) }); err != nil {
				return evaluate.Result{}, err
			}
		}
		return evaluate.Result{Revision: fakeRevision}, nil
	}
	store.snapshot = func(begin func(int64) io.Writer) error {
		w := begin(int64(chunks*len(chunk)) + maintenancesvc.SnapshotChecksumBytes)
		for range chunks {
			if err := next(func() error { _, err := w.Write(chunk); return err }); err != nil {
				return err
			}
		}
		_, err := w.Write(make([]byte, maintenancesvc.SnapshotChecksumBytes))
		return err
	}
	s, addr := serve(t, Config{Clock: manual, StreamChunkBytes: len(chunk)}, store)
	list := func() func() error {
		stream, err := pb.NewKVClient(dial(t, addr)).RangeStream(testContext(t), &pb.RangeRequest{Key: []byte("k")})
		require.NoError(t, err)
		return func() error { _, err := stream.Recv(); return err }
	}
	snapshot := func() func() error {
		stream, err := pb.NewMaintenanceClient(dial(t, addr)).Snapshot(testContext(t), &pb.SnapshotRequest{})
		require.NoError(t, err)
		return func() error { _, err := stream.Recv(); return err }
	}
	for name, begin := range map[string]func() func() error{"list": list, "snapshot": snapshot} {
		t.Run(name, func(t *testing.T) {
			before := testutil.ToFloat64(s.metrics.stalledStreams)
			recv := begin()
			late := testContext(t).Done()
			// Advance the clock only after the call has reached the store. Otherwise the server could time out while
			// waiting for the request.
			select {
			case <-sent:
			case <-late:
				t.Fatal("the call did not reach the store")
			}
			for over := false; !over; {
				select {
				case <-sent: // The chunk fit into the connection's buffers.
				case err := <-ended:
					require.ErrorIs(t, err, stall.ErrStalled)
					over = true
				case <-late:
					t.Fatal("the stalled call did not release the store")
				case <-clock.Real{}.After(time.Millisecond):
					manual.Advance(stall.Credit)
				}
			}
			require.Greater(t, testutil.ToFloat64(s.metrics.stalledStreams), before)
			var err error
			for err == nil {
				err = recv()
			}
			requireRPC(t, stall.ErrStalled, err)

			recv = begin()
			got := 0
			go func() {
				for range chunks {
					<-sent
					manual.Advance(stall.Credit / 2)
				}
			}()
			for err = recv(); err == nil; err = recv() {
				got++
			}
			require.ErrorIs(t, err, io.EOF)
			require.GreaterOrEqual(t, got, chunks)
		})
	}
}
