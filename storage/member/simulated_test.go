package member_test

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"

	"google.golang.org/grpc/test/bufconn"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/testing/ports"
)

// simulate runs a parallel test in simulated time, with a network in memory. Timeouts then cost no time, and a busy machine
// causes no election.
//
// NB: the time stands still while any goroutine runs or waits for a mutex. Tests with clients that never pause, or with
// a disk that blocks, need the real time.
func simulate(t *testing.T, test func(*testing.T)) {
	t.Helper()
	t.Parallel()
	defer func() {
		// The goroutines of a failed database block forever.
		if r := recover(); r != nil && !strings.Contains(fmt.Sprint(r), "main bubble goroutine has exited") {
			panic(r)
		}
	}()
	synctest.Test(t, func(t *testing.T) {
		parallelTests.Store(t, true)
		test(t)
	})
}

// isSimulated reports whether the caller runs within simulate, whose time begins in the year 2000.
func isSimulated() bool { return clock.Real{}.Now().Year() == 2000 }

// simulatedHosts maps each address to its last *simulatedListener. No two tests use the same address.
var simulatedHosts sync.Map

type simulatedListener struct {
	*bufconn.Listener
	addr net.Addr
}

func (l *simulatedListener) Addr() net.Addr { return l.addr }

// listen listens on the caller's network, which is real or simulated.
func listen(address string) (net.Listener, error) {
	if !isSimulated() {
		return net.Listen("tcp", address)
	}
	l := &simulatedListener{bufconn.Listen(64 << 10), net.TCPAddrFromAddrPort(netip.MustParseAddrPort(address))}
	simulatedHosts.Store(address, l)
	return l, nil
}

func listenAnywhere() (net.Listener, error) {
	addresses, err := ports.Free(1)
	if err != nil {
		return nil, err
	}
	return listen(addresses[0])
}

func connect(ctx context.Context, network, address string) (net.Conn, error) {
	if !isSimulated() {
		return new(net.Dialer).DialContext(ctx, network, address)
	}
	if l, ok := simulatedHosts.Load(address); ok {
		if conn, err := l.(*simulatedListener).DialContext(ctx); err == nil || ctx.Err() != nil {
			return conn, err
		}
	}
	return nil, syscall.ECONNREFUSED
}

// simulated returns a subtest that runs within simulate.
func simulated(test func(*testing.T)) func(*testing.T) {
	return func(t *testing.T) { simulate(t, test) }
}
