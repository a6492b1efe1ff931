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
	// block is how many ports there are in one.
	block = 100

	maxTries = 200
)

// ours are this process's.
var ours taker

// taker takes blocks, and gives their ports away one by one.
type taker struct {
	mu sync.Mutex // guards the fields below
	// blocks are the listeners that stand for those taken. They stay open.
	blocks []net.Listener
	// next is the port to be given away next, and left how many there are from it on.
	next, left int
}

// Listen listens on a loopback port that was free.
func Listen() (net.Listener, error) { return ours.listen() }

func (t *taker) listen() (net.Listener, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	var err error
	for range maxTries {
		if t.left == 0 {
			t.take()
		}
		port := t.next
		t.next++
		t.left--
		var l net.Listener
		if l, err = listen(port); err == nil {
			return l, nil
		}
	}
	return nil, fmt.Errorf("ports: none is free in %d tries: %w", maxTries, err)
}

// take takes another block. If there seems to be none it begins again with any.
func (t *taker) take() {
	var start int
	for range maxTries {
		start = first + block*rand.IntN((end-first)/block)
		if l, err := listen(start); err == nil {
			t.blocks = append(t.blocks, l)
			break
		}
	}
	t.next, t.left = start+1, block-1
}

func listen(port int) (net.Listener, error) {
	return net.Listen("tcp", net.JoinHostPort("127.0.0.1", strconv.Itoa(port)))
}

// Free returns n different loopback addresses, as host:port, on which nobody listens.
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
