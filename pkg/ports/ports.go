package ports

import (
	"fmt"
	"math/rand/v2"
	"net"
	"strconv"
	"sync"
)

const (
	first, end = 15000, 32000
	// blockSize is the number of ports in a block.
	blockSize = 100

	maxTries = 200
)

// defaultAllocator holds this process's blocks.
var defaultAllocator allocator

// allocator reserves blocks and hands out their ports.
type allocator struct {
	mu sync.Mutex // guards the fields below
	// blocks holds one listener for each reserved block of ports. A listener reserves its block by staying open.
	blocks []net.Listener
	// next is the next port to hand out.
	next int
	// remaining is the number of ports left in the current block.
	remaining int
}

// Listen finds a free loopback port and listens on it.
func Listen() (net.Listener, error) { return defaultAllocator.listen() }

func (a *allocator) listen() (net.Listener, error) {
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
		var l net.Listener
		if l, err = listen(port); err == nil {
			return l, nil
		}
	}
	return nil, fmt.Errorf("ports: no free port after %d tries: %w", maxTries, err)
}

// reserveBlock reserves another block of ports. If no block is free, it uses a random block without reserving it.
func (a *allocator) reserveBlock() {
	var start int
	for range maxTries {
		start = first + blockSize*rand.IntN((end-first)/blockSize)
		if l, err := listen(start); err == nil {
			a.blocks = append(a.blocks, l)
			break
		}
	}
	a.next, a.remaining = start+1, blockSize-1
}

func listen(port int) (net.Listener, error) {
	return net.Listen("tcp", net.JoinHostPort("127.0.0.1", strconv.Itoa(port)))
}

// Free returns n different unused loopback addresses, as host:port.
func Free(n int) ([]string, error) {
	addrs := make([]string, n)
	for i := range addrs {
		l, err := Listen()
		if err != nil {
			return nil, err
		}
		defer l.Close() // Keep all ports open until the end, so that none is chosen twice.
		addrs[i] = l.Addr().String()
	}
	return addrs, nil
}
