package peer_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"runtime"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/peer"
)

// chunks returns a function that yields count chunks, reusing one buffer.
func chunks(count, size int) func() ([]byte, error) {
	buf := make([]byte, size)
	n := 0
	return func() ([]byte, error) {
		if n == count {
			return nil, io.EOF
		}
		for i := range buf {
			buf[i] = byte(n)
		}
		n++
		return buf, nil
	}
}

func heap() uint64 {
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return m.HeapAlloc
}

// TestSnapshot sends 50 MB. Halfway through, the receiver stops reading. Neither side may then
// buffer much, and raft messages must still get through.
func TestSnapshot(t *testing.T) {
	const (
		size  = 64 << 10
		count = 50 << 20 / size
	)
	raft := make(chan string, 1)
	stopped := make(chan struct{})
	release := make(chan struct{})
	var header string
	from, to := pair(t, &handler{}, &handler{
		raft: func(_ uint64, _ uint16, p []byte) { raft <- string(p) },
		snapshot: func(_ context.Context, from uint64, h []byte, next func() ([]byte, error)) error {
			header = fmt.Sprintf("%d %s", from, h)
			for n := 0; ; n++ {
				chunk, err := next()
				if errors.Is(err, io.EOF) {
					if n != count {
						return fmt.Errorf("%d chunks", n)
					}
					_, err = next()
					return ignoreEOF(err)
				}
				if err != nil {
					return err
				}
				if !bytes.Equal(chunk, bytes.Repeat([]byte{byte(n)}, size)) {
					return fmt.Errorf("chunk %d is damaged", n)
				}
				if n == count/2 {
					close(stopped)
					<-release
				}
			}
		},
	})
	var taken atomic.Int64
	next := chunks(count, size)
	before := heap()
	result := make(chan error, 1)
	go func() {
		result <- from.SendSnapshot(t.Context(), to.id, []byte("header"), func() ([]byte, error) {
			taken.Add(1)
			return next()
		})
	}()
	receive(t, stopped)
	require.InDelta(t, 1, from.metricSum(t, "etcd_network_snapshot_send_inflights_total"), 0)
	// The data in flight is bounded by gRPC's flow control windows and the kernel's buffers.
	for last := int64(-1); last != taken.Load(); {
		last = taken.Load()
		for n := range 20 {
			from.Send(to.id, 1, fmt.Append(nil, n), false)
			require.Equal(t, fmt.Sprint(n), receive(t, raft))
		}
	}
	require.Less(t, int(taken.Load()-count/2)*size, 16<<20)
	require.Less(t, heap(), before+16<<20)
	close(release)
	require.NoError(t, receive(t, result))
	require.Equal(t, "1 header", header)
	require.InDelta(t, 1, from.metricSum(t, "etcd_network_snapshot_send_success"), 0)
	require.InDelta(t, 1, to.metricSum(t, "etcd_network_snapshot_receive_success"), 0)
	require.Zero(t, from.metricSum(t, "etcd_network_snapshot_send_inflights_total"))
}

func ignoreEOF(err error) error {
	if errors.Is(err, io.EOF) {
		return nil
	}
	return err
}

func endlessChunks() ([]byte, error) { return make([]byte, 10<<10), nil }

// TestAbortedSnapshotIsNotEOF aborts a snapshot in several ways. The receiver must never see io.EOF.
func TestAbortedSnapshotIsNotEOF(t *testing.T) {
	// Abort only after the handler has started. Otherwise the receiver might not see the snapshot at all.
	begun := make(chan struct{}, 10)
	received := make(chan error, 1)
	a := start(t, 1, &handler{})
	b := start(t, 2, &handler{
		snapshot: func(ctx context.Context, _ uint64, _ []byte, next func() ([]byte, error)) error {
			begun <- struct{}{}
			for {
				if _, err := next(); err != nil {
					<-ctx.Done()
					received <- err
					return err
				}
			}
		},
	})
	p := newProxy(t, b)
	a.SetPeer(2, []string{p.URL()})
	a.expect(t, "connected 2")

	broken := errors.New("cannot read on")
	n := 0
	err := a.SendSnapshot(t.Context(), 2, nil, func() ([]byte, error) {
		if n++; n == 10 {
			receive(t, begun)
			return nil, broken
		}
		return endlessChunks()
	})
	require.ErrorIs(t, err, broken)
	require.NotErrorIs(t, receive(t, received), io.EOF)

	ctx, cancel := context.WithCancel(t.Context())
	err = a.SendSnapshot(ctx, 2, nil, func() ([]byte, error) {
		if n++; n == 100 {
			receive(t, begun)
			cancel()
		}
		return endlessChunks()
	})
	require.ErrorIs(t, err, peer.ErrUnknown)
	require.ErrorIs(t, err, context.Canceled)
	require.NotErrorIs(t, receive(t, received), io.EOF)

	p.cutAfterBytes(3 << 20)
	err = a.SendSnapshot(t.Context(), 2, nil, endlessChunks)
	require.ErrorIs(t, err, peer.ErrUnknown)
	receive(t, begun)
	require.NotErrorIs(t, receive(t, received), io.EOF)
	a.await(t, "connected 2")

	n = 0
	err = a.SendSnapshot(t.Context(), 2, nil, func() ([]byte, error) {
		if n++; n == 100 {
			receive(t, begun)
			a.RemovePeer(2)
		}
		return endlessChunks()
	})
	require.ErrorIs(t, err, peer.ErrUnknown)
	require.NotErrorIs(t, receive(t, received), io.EOF)
	require.ErrorIs(t, a.SendSnapshot(t.Context(), 2, nil, endlessChunks), peer.ErrNotSent)
	require.InDelta(t, 4, a.metricSum(t, "etcd_network_snapshot_send_failures"), 0)
}

// TestSnapshotReceiverErrorReachesSender checks that if the receiver returns an error in the middle of a snapshot, the
// sender gets that error.
func TestSnapshotReceiverErrorReachesSender(t *testing.T) {
	from, to := pair(t, &handler{}, &handler{
		snapshot: func(_ context.Context, _ uint64, _ []byte, next func() ([]byte, error)) error {
			for range 5 {
				if _, err := next(); err != nil {
					return err
				}
			}
			return &peer.RemoteError{Code: 5, Message: "enough"}
		},
	})
	err := from.SendSnapshot(t.Context(), to.id, nil, endlessChunks)
	var remote *peer.RemoteError
	require.ErrorAs(t, err, &remote)
	require.Equal(t, &peer.RemoteError{Code: 5, Message: "enough"}, remote)
	require.InDelta(t, 1, to.metricSum(t, "etcd_network_snapshot_receive_failures"), 0)
}

// lineCounter counts the log lines that contain a given text.
type lineCounter struct {
	text  string
	count *atomic.Int32
}

func (c lineCounter) Write(line []byte) (int, error) {
	if bytes.Contains(line, []byte(c.text)) {
		c.count.Add(1)
	}
	return len(line), nil
}

// TestSnapshotErrorIsLoggedOnce checks that a repeated error is logged once, even if other snapshots of
// the same sender succeed in between.
func TestSnapshotErrorIsLoggedOnce(t *testing.T) {
	var warnings atomic.Int32
	logger := slog.New(slog.NewTextHandler(lineCounter{"cannot accept a snapshot", &warnings}, nil))
	from, to := pair(t, &handler{}, &handler{
		snapshot: func(_ context.Context, _ uint64, header []byte, _ func() ([]byte, error)) error {
			if len(header) > 0 {
				return errors.New(string(header))
			}
			return nil
		},
	}, func(c *peer.Config) { c.Logger = logger })
	for _, step := range []struct {
		failure  string
		warnings int32
	}{{"full", 1}, {"full", 1}, {"", 1}, {"full", 1}, {"damaged", 2}} {
		err := from.SendSnapshot(t.Context(), to.id, []byte(step.failure), chunks(0, 0))
		require.Equal(t, step.failure != "", err != nil, "%v", err)
		require.Equal(t, step.warnings, warnings.Load())
	}
}

func TestTooManySnapshots(t *testing.T) {
	begun := make(chan struct{})
	release := make(chan struct{})
	from, to := pair(t, &handler{}, &handler{
		snapshot: func(context.Context, uint64, []byte, func() ([]byte, error)) error {
			close(begun)
			<-release
			return nil
		},
	}, func(c *peer.Config) { c.MaxSnapshots = 1 })
	result := make(chan error, 1)
	go func() { result <- from.SendSnapshot(context.Background(), to.id, nil, chunks(1, 1)) }()
	receive(t, begun)
	err := from.SendSnapshot(t.Context(), to.id, nil, chunks(1, 1))
	require.ErrorIs(t, err, peer.ErrBusy)
	require.ErrorIs(t, err, peer.ErrNotSent)
	close(release)
	require.NoError(t, receive(t, result))
}

// TestSnapshotOfLongChunks checks that a chunk of any length arrives unchanged.
func TestSnapshotOfLongChunks(t *testing.T) {
	const most = 1000
	var sent, got [][]byte
	for _, n := range []int{0, 1, most, most + 1, 10 * most, 10*most + 1} {
		sent = append(sent, bytes.Repeat([]byte{byte(len(sent))}, n))
	}
	from, to := pair(t, &handler{}, &handler{
		snapshot: func(_ context.Context, _ uint64, _ []byte, next func() ([]byte, error)) error {
			for {
				chunk, err := next()
				if err != nil {
					return ignoreEOF(err)
				}
				got = append(got, bytes.Clone(chunk))
			}
		},
	}, func(c *peer.Config) { c.MaxChunkBytes = most })
	n := 0
	require.NoError(t, from.SendSnapshot(t.Context(), to.id, nil, func() ([]byte, error) {
		if n++; n > len(sent) {
			return nil, io.EOF
		}
		return sent[n-1], nil
	}))
	require.Len(t, got, len(sent))
	for i := range sent {
		require.True(t, bytes.Equal(sent[i], got[i]), "chunk %d of %d bytes", i, len(sent[i]))
	}
}

// TestSenderIsRemoved checks that RemovePeer ends all snapshots from the removed member, and no others.
func TestSenderIsRemoved(t *testing.T) {
	begun := make(chan struct{}, 3)
	release := make(chan struct{})
	removed, to := pair(t, &handler{}, &handler{
		snapshot: func(ctx context.Context, _ uint64, _ []byte, _ func() ([]byte, error)) error {
			begun <- struct{}{}
			select {
			case <-release:
			case <-ctx.Done():
			}
			return ctx.Err()
		},
	}, withoutPings)
	other := start(t, 3, &handler{}, withoutPings)
	connect(t, other, to)
	results := make(chan error, 3)
	for _, from := range []*node{removed, removed, other} {
		go func() { results <- from.SendSnapshot(t.Context(), to.id, nil, chunks(1, 1)) }()
		receive(t, begun)
	}
	to.RemovePeer(removed.id)
	for range 2 {
		require.ErrorIs(t, receive(t, results), peer.ErrUnknown)
	}
	eventually(t, func() bool { return to.metricSum(t, "etcd_network_snapshot_receive_failures") == 2 })
	close(release)
	require.NoError(t, receive(t, results))
}

// TestSenderIsRemovedWhileAdmitted removes a member just after Admit has accepted the connection for its snapshot.
func TestSenderIsRemovedWhileAdmitted(t *testing.T) {
	var connected, removed atomic.Bool
	from, to := pair(t, &handler{}, &handler{admit: func(uint64) error {
		if connected.Load() && removed.Swap(true) {
			return &peer.RemoteError{Code: 42, Message: "removed"}
		}
		return nil
	}}, withoutPings)
	connected.Store(true)
	require.ErrorContains(t, from.SendSnapshot(t.Context(), to.id, nil, chunks(1, 1)), "removed (code 42)")
}
