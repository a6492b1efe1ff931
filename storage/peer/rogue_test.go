package peer

import (
	"context"
	"io"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/pkg/bufferpool"
	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/testing/ports"
)

// blockingHandler is a Handler whose calls block until they are canceled.
type blockingHandler struct{ snapshots chan error }

func (blockingHandler) Raft(uint64, uint16, []byte) {}
func (blockingHandler) Notice(uint64, []byte)       {}
func (blockingHandler) Admit(uint64) error          { return nil }
func (blockingHandler) Connected(uint64)            {}
func (blockingHandler) Lost(uint64)                 {}
func (blockingHandler) Refused(uint64, error)       {}

func (blockingHandler) Call(ctx context.Context, _ uint64, _ byte, _ []byte) ([]byte, error) {
	<-ctx.Done()
	return nil, ctx.Err()
}

func (h blockingHandler) Snapshot(_ context.Context, _ uint64, _ []byte, next func() ([]byte, error)) error {
	for {
		if _, err := next(); err != nil {
			h.snapshots <- err
			return err
		}
	}
}

// rogue is a member that violates the protocol.
type rogue struct {
	dialer
	url    string
	hello  hello
	sink   blockingHandler
	target *Transport
}

// newRogue starts a normal member, and returns a misbehaving peer that can dial it. greetedWithin is the member's
// handshake timeout.
func newRogue(t *testing.T, greetedWithin time.Duration) *rogue {
	t.Helper()
	l, err := ports.Listen()
	require.NoError(t, err)
	h := blockingHandler{make(chan error, 1)}
	tr := New(Config{
		ClusterID: 1, MemberID: 2, Handler: h, Listeners: []net.Listener{l},
		Dial: DialConfig{Timeout: greetedWithin}, MaxCalls: 2, ReleaseProbe: testProbe,
	})
	served := make(chan error, 1)
	go func() { served <- tr.Serve() }()
	t.Cleanup(func() {
		tr.Close()
		require.NoError(t, <-served)
	})
	return &rogue{
		dialer: dialer{cfg: DialConfig{Timeout: 10 * time.Second}, clock: clock.Real{}, buffers: new(bufferpool.Pool)},
		url:    "http://" + l.Addr().String(), hello: hello{version, oldestVersion, 1, 7, 2, ""}, sink: h, target: tr,
	}
}

// stream returns a stream that has completed the handshake.
func (r *rogue) stream(t *testing.T, method string) grpc.ClientStream {
	t.Helper()
	l, st, err := r.greet(t.Context(), r.url, method, r.hello)
	require.NoError(t, err)
	t.Cleanup(l.close)
	return st
}

func recvUntilEnd(st grpc.ClientStream) error {
	for {
		var m message
		if err := st.RecvMsg(&m); err != nil {
			return err
		}
		m.free()
	}
}

func TestGreetingsThatAreRefused(t *testing.T) {
	r := newRogue(t, time.Minute)
	for name, c := range map[string]struct {
		change func(*hello)
		err    error
	}{
		"newer": {func(h *hello) {
			h.newest = 9
			h.oldest = version + 1
		}, ErrVersionMismatch},
		"older": {func(h *hello) {
			h.newest = 2
			h.oldest = 1
		}, ErrVersionMismatch},
		"cluster":  {func(h *hello) { h.cluster = 3 }, ErrClusterMismatch},
		"receiver": {func(h *hello) { h.to = 9 }, ErrMemberMismatch},
		"sender":   {func(h *hello) { h.from = 2 }, ErrMemberMismatch},
		"nobody":   {func(h *hello) { h.from = 0 }, ErrMemberMismatch},
	} {
		h := r.hello
		c.change(&h)
		_, _, err := r.greet(t.Context(), r.url, talkMethod, h)
		require.ErrorIs(t, err, c.err, name)
		require.ErrorAs(t, err, new(*refusedError), name)
	}
	// A peer that also supports newer versions is accepted.
	r.hello.newest = 9
	r.stream(t, talkMethod)
}

// TestAnswersToGreetings checks how the dialing side validates the answer to its greeting.
func TestAnswersToGreetings(t *testing.T) {
	h := hello{version, oldestVersion, 1, 7, 2, ""}
	require.NoError(t, h.checkAnswer(h.welcome()))
	require.ErrorIs(t, h.checkAnswer(nil), ErrProtocol)
	require.ErrorIs(t, h.checkAnswer([]byte{classNone, 1, 2}), ErrProtocol)
	require.ErrorIs(t, h.checkAnswer(hello{2, 1, 1, 7, 2, ""}.welcome()), ErrVersionMismatch)
	require.ErrorIs(t, h.checkAnswer(hello{version, oldestVersion, 3, 7, 2, ""}.welcome()), ErrClusterMismatch)
	require.ErrorIs(t, h.checkAnswer(hello{version, oldestVersion, 1, 7, 9, ""}.welcome()), ErrMemberMismatch)
	require.ErrorIs(t, h.checkAnswer([]byte{99, 0}), ErrProtocol)
}

func TestNoGreeting(t *testing.T) {
	r := newRogue(t, 300*time.Millisecond)
	l, err := r.open(r.url)
	require.NoError(t, err)
	defer l.close()
	st, err := l.cc.NewStream(t.Context(), &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}, talkMethod)
	if err == nil { // Opening the stream fails if the connection is already closed.
		err = recvUntilEnd(st)
	}
	require.Error(t, err, "the connection is eventually closed")

	r = newRogue(t, time.Minute)
	l, err = r.open(r.url)
	require.NoError(t, err)
	defer l.close()
	_, err = r.exchange(t.Context(), l, talkMethod, r.hello)
	require.NoError(t, err)
	st, err = l.cc.NewStream(t.Context(), &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}, talkMethod)
	require.NoError(t, err)
	require.NoError(t, st.SendMsg(outgoing([]byte("short"))))
	require.ErrorContains(t, recvUntilEnd(st), ErrProtocol.Error())
	require.ErrorContains(t, l.cc.Invoke(t.Context(), askMethod, outgoing(nil), &message{}), ErrProtocol.Error())
}

func TestFramesThatEndTheConnection(t *testing.T) {
	r := newRogue(t, time.Minute)
	frame := func(records ...record) []byte {
		return encode(records, r.buffers).Materialize()
	}
	for name, b := range map[string][]byte{
		"unknown record": {99, 1, 2},
		"cut short":      {recordRaft, 1, 100, 1},
		"a reply":        frame(record{kind: recordReply, id: 1}),
		"an id twice":    frame(record{kind: recordCall, id: 1}, record{kind: recordCall, id: 1}),
	} {
		st := r.stream(t, talkMethod)
		require.NoError(t, st.SendMsg(outgoing(b)))
		err := recvUntilEnd(st)
		require.Error(t, err, name)
		require.NotErrorIs(t, err, io.EOF, name)
	}
	// An oversized frame is refused before it is read.
	st := r.stream(t, talkMethod)
	err := st.SendMsg(outgoing(make([]byte, maxMessageBytes+1)))
	require.Equal(t, codes.ResourceExhausted, status.Code(err))
}

// TestQueuedRefusalsAreBounded makes more calls than the limit allows, and reads no answers. The queued refusals must
// not grow without bound.
func TestQueuedRefusalsAreBounded(t *testing.T) {
	r := newRogue(t, time.Minute)
	st := r.stream(t, talkMethod)
	var err error
	for id := uint64(0); err == nil; {
		var batch []record
		for range 10_000 {
			id++
			batch = append(batch, record{kind: recordCall, id: id})
		}
		m := message{buffers: encode(batch, r.buffers)}
		err = st.SendMsg(&m)
	}
	require.ErrorIs(t, err, io.EOF, "the connection is ended")
}

// TestSnapshotStreamEndsEarly ends the stream cleanly, but before the end of the snapshot.
func TestSnapshotStreamEndsEarly(t *testing.T) {
	r := newRogue(t, time.Minute)
	for name, messages := range map[string][][]byte{
		"no end":       {{snapshotHeader, 'h'}, {snapshotChunk, 'c'}},
		"nothing":      {{snapshotHeader}},
		"empty":        {{snapshotHeader}, {}},
		"header twice": {{snapshotHeader}, {snapshotHeader}},
	} {
		st := r.stream(t, snapshotMethod)
		for _, m := range messages {
			require.NoError(t, st.SendMsg(outgoing(m)))
		}
		require.NoError(t, st.CloseSend())
		err := <-r.sink.snapshots
		require.Error(t, err, name)
		require.NotErrorIs(t, err, io.EOF, name)
		var m message
		require.NoError(t, st.RecvMsg(&m))
		_, err = decodeAnswer(m.take())
		require.ErrorAs(t, err, new(*RemoteError), name)
	}
	st := r.stream(t, snapshotMethod)
	require.NoError(t, st.SendMsg(outgoing([]byte{snapshotChunk})))
	var m message
	require.NoError(t, st.RecvMsg(&m))
	_, err := decodeAnswer(m.take())
	require.ErrorAs(t, err, new(*RemoteError))
}

func TestCallbackRejectsWrongMember(t *testing.T) {
	r := newRogue(t, time.Minute)
	r.target.SetPeer(7, nil)
	caller := New(Config{ClusterID: 1, MemberID: 7, Handler: blockingHandler{}, Dial: DialConfig{Timeout: time.Minute}})
	defer caller.Close()
	for _, method := range []string{talkMethod, snapshotMethod} {
		newPeer(caller, 2, []string{r.url}).callBack()
		c := <-r.target.peer(7).callbacks
		t.Cleanup(c.close)
		require.NoError(t, c.SendMsg(outgoing([]byte(method))))
		_, err := hello{version, oldestVersion, 1, 3, 7, ""}.handshake(c)
		require.ErrorIs(t, err, ErrMemberMismatch)
	}
}

func TestCallbackRespectsTLSOnly(t *testing.T) {
	tr := New(Config{ClusterID: 1, MemberID: 7, Handler: blockingHandler{}, TLSOnly: true})
	defer tr.Close()
	require.ErrorContains(t, newPeer(tr, 2, []string{newRogue(t, time.Minute).url}).serveCallback(), "no usable URL")
	require.False(t, tr.bypassesTLS("https://127.0.0.1:1"))
}
