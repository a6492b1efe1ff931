package ports

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"strconv"
	"sync"
	"syscall"
)

const (
	first = 15000
	end   = 32000
	// blockSize is the number of consecutive ports that a process reserves at a time.
	blockSize = 100

	maxTries = 200
)

// defaultAllocator holds the blocks of ports that this process has reserved.
var defaultAllocator allocator

// allocator reserves blocks of consecutive ports, and hands out the ports one at a time.
type allocator struct {
	mu sync.Mutex // guards the fields below
	// blocks holds a listener on the first port of each reserved block. Other processes skip a block whose first port
	// is taken.
	blocks []net.Listener
	// next is the next port to hand out.
	next int
	// remaining is the number of ports left in the current block.
	remaining int
}

// Listen finds a free loopback port and listens on it.
func Listen() (net.Listener, error) { return defaultAllocator.listen() }

func (a *allocator) listen() (net.Listener, error) {
	addr, err := a.free()
	if err != nil {
		return nil, err
	}
	return net.Listen("tcp", addr)
}

// free returns the address of the next port that is not in use.
func (a *allocator) free() (string, error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	var err error
	for range maxTries {
		if a.remaining == 0 {
			a.reserveBlock()
		}
		port := a.next
		a.next++
		a.remaining--
		if err = probe(port); err == nil {
			return address(port), nil
		}
	}
	return "", fmt.Errorf("ports: no free port after %d tries: %w", maxTries, err)
}

// probe briefly binds the port, and returns an error if the port is in use. While the socket is open, probe
// prevents forks. Otherwise a child process could inherit the socket and occupy the port.
func probe(port int) error {
	syscall.ForkLock.RLock()
	defer syscall.ForkLock.RUnlock()
	fd, err := syscall.Socket(syscall.AF_INET, syscall.SOCK_STREAM, 0)
	if err != nil {
		return err
	}
	return errors.Join(
		syscall.SetsockoptInt(fd, syscall.SOL_SOCKET, syscall.SO_REUSEADDR, 1), // bind exactly as net.Listen will
		syscall.Bind(fd, &syscall.SockaddrInet4{Port: port, Addr: [4]byte{127, 0, 0, 1}}),
		syscall.Close(fd),
	)
}

// reserveBlock reserves another block of ports. If no block is free, it uses a random block without reserving it.
func (a *allocator) reserveBlock() {
	var start int
	for range maxTries {
		start = first + blockSize*rand.IntN((end-first)/blockSize)
		if l, err := net.Listen("tcp", address(start)); err == nil {
			a.blocks = append(a.blocks, l)
			break
		}
	}
	a.next = start + 1
	a.remaining = blockSize - 1
}

func address(port int) string { return net.JoinHostPort("127.0.0.1", strconv.Itoa(port)) }

// Free returns n different unused loopback addresses, as host:port.
func Free(n int) ([]string, error) {
	addrs := make([]string, n)
	for i := range addrs {
		var err error
		if addrs[i], err = defaultAllocator.free(); err != nil {
			return nil, err
		}
	}
	return addrs, nil
}
