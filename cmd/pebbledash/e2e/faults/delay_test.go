//go:build linux

package faults

import (
	"errors"
	"net"
	"os"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

const (
	// delayNode is the node number of the device that delays packets.
	delayNode = 253
	// maxDelayedFrames limits the frames that are being delayed.
	maxDelayedFrames = 16 << 10
	// nodeOffset is the position of the last byte of the IPv4 destination in an Ethernet frame.
	nodeOffset = 14 + 19
)

// delay delays each packet between two members, until the returned function is called. Many kernels lack tc's netem.
// So the members send their packets to a TAP device on the switch, and this process sends them on.
func (n *network) delay(d time.Duration) (stop func() error, err error) {
	name := n.name("d")
	sw := n.name("s")
	tap, err := openTAP(name)
	if err != nil {
		return nil, err
	}
	var forwarder sync.WaitGroup
	forwarder.Go(func() { n.forwardLate(tap, d) })
	stop = func() error {
		defer forwarder.Wait()
		return errors.Join(n.heal(), tap.Close())
	}
	err = errors.Join(run("ip", "link", "set", name, "netns", sw), run("ip", "-n", sw, "link", "set", name, "master", "bridge", "up"))
	for from := 1; from <= n.size; from++ {
		for to := 1; to <= n.size; to++ {
			if from != to {
				err = errors.Join(err, n.setARPEntry(from, to, n.macAddress(delayNode)))
			}
		}
	}
	if err != nil {
		return nil, errors.Join(err, stop())
	}
	return stop, nil
}

// openTAP creates a TAP device, which exists until the file is closed.
func openTAP(name string) (*os.File, error) {
	request, err := unix.NewIfreq(name)
	if err != nil {
		return nil, err
	}
	request.SetUint16(unix.IFF_TAP | unix.IFF_NO_PI)
	fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	if err := unix.IoctlIfreq(fd, unix.TUNSETIFF, request); err != nil {
		return nil, errors.Join(err, unix.Close(fd))
	}
	return os.NewFile(uintptr(fd), name), nil
}

// forwardLate readdresses the frames that arrive for delayNode, and writes them back after d. It ends when tap is closed.
func (n *network) forwardLate(tap *os.File, d time.Duration) {
	type frame struct {
		data    []byte
		arrived time.Time
	}
	var clk clock.Real
	own, _ := net.ParseMAC(n.macAddress(delayNode))
	frames := make(chan frame, maxDelayedFrames)
	go func() {
		defer close(frames)
		for buf := make([]byte, 1<<16); ; {
			size, err := tap.Read(buf)
			if err != nil {
				return
			}
			if size > nodeOffset && slices.Equal(buf[:len(own)], own) {
				frames <- frame{slices.Clone(buf[:size]), clk.Now()}
			}
		}
	}()
	for f := range frames {
		<-clk.After(d - clk.Since(f.arrived))
		f.data[len(own)-1] = f.data[nodeOffset]
		copy(f.data[len(own):], own)
		_, _ = tap.Write(f.data) // TCP repeats a lost packet.
	}
}
