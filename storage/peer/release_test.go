package peer

import (
	"context"
	"errors"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"

	"github.com/pebbledash/pebbledash/pkg/testing/ports"
)

const testProbe = 38

// probedHandler answers the probe with a fixed error, which may be nil.
type probedHandler struct {
	blockingHandler
	answer error
}

func (h probedHandler) Call(context.Context, uint64, byte, []byte) ([]byte, error) {
	return nil, h.answer
}

// cappedStream lowers the version in the hello that it receives, so that its receiver chooses that version.
type cappedStream struct {
	grpc.ServerStream
	newest    byte
	isGreeted bool
}

func (s *cappedStream) RecvMsg(m any) error {
	if err := s.ServerStream.RecvMsg(m); err != nil || s.isGreeted {
		return err
	}
	s.isGreeted = true
	received := m.(*message)
	*received = *outgoing(append([]byte{s.newest}, received.take()[1:]...))
	return nil
}

// serveRelease runs member 7 with a protocol version and an answer to the probe, and makes r.target dial it.
func serveRelease(t *testing.T, r *rogue, newest byte, answer error) (stop func()) {
	t.Helper()
	l, err := ports.Listen()
	require.NoError(t, err)
	other := New(Config{ClusterID: 1, MemberID: 7, Handler: probedHandler{answer: answer}})
	s := grpc.NewServer(grpc.ForceServerCodecV2(codec{}), grpc.UnknownServiceHandler(func(_ any, st grpc.ServerStream) error {
		if method, _ := grpc.MethodFromServerStream(st); method != talkMethod {
			return ErrProtocol
		}
		raw, _ := net.Pipe()
		return other.serveTalk(&cappedStream{ServerStream: st, newest: newest}, raw)
	}))
	go func() { _ = s.Serve(l) }()
	stop = func() {
		s.Stop()
		other.Close()
	}
	t.Cleanup(stop)
	r.target.SetPeer(7, []string{"http://" + l.Addr().String()})
	return stop
}

func TestReleaseBeforePreviousIsRefused(t *testing.T) {
	r := newRogue(t, time.Minute)
	r.hello.newest = oldestVersion
	r.hello.oldest = 1
	early := r.stream(t, talkMethod)
	stop := serveRelease(t, r, oldestVersion, errors.New("unknown request type"))

	require.Error(t, recvUntilEnd(early), "the connection from before the probe must end")
	for _, method := range []string{talkMethod, snapshotMethod, callBackMethod} {
		_, _, err := r.greet(t.Context(), r.url, method, r.hello)
		require.ErrorIs(t, err, ErrVersionMismatch)
		require.ErrorContains(t, err, "run v0.4.0 on all members first")
	}
	_, err := r.target.unwrap(3, path{7, 3, 2}.wrap(nil))
	require.ErrorIs(t, err, ErrOldRelease, "a detour is no way in")
	require.False(t, r.target.HasConnection(7))

	// The operator upgrades that member to the previous release.
	stop()
	serveRelease(t, r, oldestVersion, nil)
	require.Eventually(t, func() bool { return r.target.HasConnection(7) }, time.Minute, time.Millisecond)
	r.stream(t, talkMethod)
}

func TestOwnReleaseIsNotProbed(t *testing.T) {
	r := newRogue(t, time.Minute)
	serveRelease(t, r, version, errors.New("no probe is expected"))
	require.Eventually(t, func() bool { return r.target.HasConnection(7) }, time.Minute, time.Millisecond)
}

func TestOldProtocolIsRefusedWithRemedy(t *testing.T) {
	r := newRogue(t, time.Minute)
	r.hello.newest = 2
	r.hello.oldest = 1
	_, _, err := r.greet(t.Context(), r.url, talkMethod, r.hello)
	require.ErrorContains(t, err, "run v0.4.0 on all members first")
}
