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
	// block is the number of ports in a block.
	block = 100

	maxTries = 200
)

// ours holds this process's blocks.
var ours allocator

// allocator reserves blocks and hands out their ports.
type allocator struct {
	mu sync.Mutex // guards the fields below
	// blocks holds the listeners that reserve the blocks. They stay open.
	blocks []net.Listener
	// next is the next port to hand out. left is the number of ports that remain in its block.
	next, left int
}

// Listen listens on a loopback port that was free.
func Listen() (net.Listener, error) { return ours.listen() }

func (a *allocator) listen() (net.Listener, error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	var err error
	for range maxTries {
		if a.left == 0 {
			a.take()
		}
		port := a.next
		a.next++
		a.left--
		var l net.Listener
		if l, err = listen(port); err == nil {
			return l, nil
		}
	}
	return nil, fmt.Errorf("ports: no free port after %d tries: %w", maxTries, err)
}

// take reserves another block of ports. If it finds no free block, it uses a random one without reserving it.
func (a *allocator) take() {
	var start int
	for range maxTries {
		start = first + block*rand.IntN((end-first)/block)
		if l, err := listen(start); err == nil {
			a.blocks = append(a.blocks, l)
			break
		}
	}
	a.next, a.left = start+1, block-1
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
		defer l.Close() // Held until all are chosen, so that they differ.
		addrs[i] = l.Addr().String()
	}
	return addrs, nil
}
