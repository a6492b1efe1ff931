package peer

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"strings"
	"syscall"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/pkg/bufferpool"
	"github.com/pebbledash/pebbledash/pkg/clock"
)

// Ask makes an anonymous call: the receiving Handler sees 0 as the sender. Ask tries the URLs in order until a member
// accepts the call. It returns the same errors as Transport.Call.
func Ask(ctx context.Context, urls []string, cfg DialConfig, method byte, payload []byte) ([]byte, error) {
	d := dialer{cfg: cfg.withDefaults(), clock: clock.Real{}, buffers: new(bufferpool.Pool)}
	if len(payload) > MaxPayloadBytes {
		return nil, fmt.Errorf("%w: the payload of %d bytes is too large", ErrNotSent, len(payload))
	}
	var errs []error
	for _, url := range urls {
		reply, err := d.ask(ctx, url, method, payload)
		if err == nil || (!errors.Is(err, ErrNotSent) && !errors.Is(err, ErrBusy)) {
			return reply, err
		}
		errs = append(errs, fmt.Errorf("%s: %w", url, err))
	}
	if len(errs) == 0 {
		return nil, fmt.Errorf("%w: the list of peer URLs is empty", ErrNotSent)
	}
	return nil, errors.Join(errs...)
}

// IsNotListening reports whether an error of Ask means that the host has answered, and nothing listens at the URL.
func IsNotListening(err error) bool { return errors.As(err, new(*unreachableError)) }

// ErrCertificate means that a process has answered, but that one side has refused the other's TLS handshake.
var ErrCertificate = errors.New("check the peer certificates")

// isTLSRefused reports whether err, which has kept the link from connecting, is a refused handshake.
func (l *link) isTLSRefused(err error) bool {
	if own := l.handshakeErr.Load(); own != nil {
		return !isHangUp(*own) && !errors.Is(*own, context.Canceled) && !os.IsTimeout(*own)
	}
	// With TLS 1.3 the server's alert comes after the handshake. gRPC passes on only its text.
	return strings.Contains(err.Error(), "remote error: tls")
}

// isHangUp reports whether err means that a connection was closed without a reason.
func isHangUp(err error) bool {
	return slices.ContainsFunc([]error{io.EOF, io.ErrUnexpectedEOF, net.ErrClosed, syscall.ECONNRESET, syscall.EPIPE},
		func(target error) bool { return errors.Is(err, target) })
}

func (d *dialer) ask(ctx context.Context, url string, method byte, payload []byte) ([]byte, error) {
	if err := d.cfg.awaitNames(ctx, url); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrNotSent, err)
	}
	l, err := d.open(url)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrNotSent, err)
	}
	defer l.close()
	// Connect first, so that a failure to connect is ErrNotSent rather than ErrUnknown.
	if err := d.waitConnected(ctx, l); err != nil {
		if l.refused.Load() {
			err = &unreachableError{err}
		} else if l.isTLSRefused(err) {
			err = fmt.Errorf("%w: %w", ErrCertificate, err)
		}
		return nil, fmt.Errorf("%w: %w", ErrNotSent, err)
	}
	request := append(append(make([]byte, 0, 1+len(payload)), method), payload...)
	var m message
	if err := l.cc.Invoke(ctx, askMethod, outgoing(request), &m); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrUnknown, preferContextErr(ctx, err))
	}
	return decodeAnswer(m.take())
}

// waitConnected waits until the [link] is connected, for at most the dial timeout.
func (d *dialer) waitConnected(ctx context.Context, l *link) error {
	bounded, cancel := context.WithCancel(ctx)
	defer cancel()
	stop := afterFunc(d.clock, d.cfg.Timeout, cancel)
	defer stop()
	err := l.cc.Invoke(bounded, pingMethod, &message{}, &message{})
	if err != nil && bounded.Err() != nil && ctx.Err() == nil {
		return fmt.Errorf("peer: no answer in %v", d.cfg.Timeout)
	}
	return preferContextErr(ctx, err)
}

// preferContextErr returns ctx.Err() if ctx is done and err is gRPC's Canceled or DeadlineExceeded. Otherwise it
// returns err.
func preferContextErr(ctx context.Context, err error) error {
	if c := status.Code(err); err != nil && ctx.Err() != nil && (c == codes.Canceled || c == codes.DeadlineExceeded) {
		return ctx.Err()
	}
	return err
}

// answerAsk is the server side of Ask.
func (t *Transport) answerAsk(ctx context.Context, b []byte) ([]byte, error) {
	if len(b) == 0 {
		return nil, fmt.Errorf("%w: received an empty request", ErrProtocol)
	}
	select {
	case t.askSem <- struct{}{}:
		defer func() { <-t.askSem }()
	default:
		t.metrics.busyCalls.Inc()
		return failure{class: classBusy}.encode(), nil
	}
	reply, err := t.cfg.Handler.Call(ctx, 0, b[0], b[1:])
	if err == nil && len(reply) > MaxPayloadBytes {
		return failure{class: classUnknown, message: "the reply is too large"}.encode(), nil
	}
	if err != nil {
		return failureOf(err).encode(), nil
	}
	return append([]byte{classNone}, reply...), nil
}
