//go:build linux

package process

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// Traffic counts what was sent over TCP.
type Traffic struct {
	// Segments counts only the segments with data. Between processes of one machine, a write of up to 64 KiB makes one.
	Segments, Bytes int64
}

// PeerTraffic holds what each open socket between two members has sent, by the socket's name in /proc.
type PeerTraffic map[string]Traffic

// Since returns the total since an earlier reading. It misses the sockets that have been closed meanwhile.
func (p PeerTraffic) Since(earlier PeerTraffic) (sum Traffic) {
	for socket, t := range p {
		sum.Segments += t.Segments - earlier[socket].Segments
		sum.Bytes += t.Bytes - earlier[socket].Bytes
	}
	return sum
}

// PeerTraffic asks the kernel what the members have sent to each other.
func (c Cluster) PeerTraffic() (PeerTraffic, error) {
	var peerAddresses []string
	for _, s := range c {
		peerAddresses = append(peerAddresses, s.member.peer)
	}
	traffic := PeerTraffic{}
	for _, s := range c {
		if err := traffic.addSockets(s.Pid(), peerAddresses); err != nil {
			return nil, fmt.Errorf("cannot inspect the sockets of process %d: %w", s.Pid(), err)
		}
	}
	return traffic, nil
}

// addSockets adds the sockets of a process that have one of the addresses at either end.
func (p PeerTraffic) addSockets(pid int, addresses []string) error {
	pidFD, err := unix.PidfdOpen(pid, 0)
	if err != nil {
		return err
	}
	defer unix.Close(pidFD)
	dir := fmt.Sprintf("/proc/%d/fd/", pid)
	files, err := os.ReadDir(dir)
	if err != nil {
		return err
	}
	for _, file := range files {
		// The process can close a file at any time.
		name, err := os.Readlink(dir + file.Name())
		if err != nil || !strings.HasPrefix(name, "socket:") {
			continue
		}
		number, err := strconv.Atoi(file.Name())
		if err != nil {
			return err
		}
		socket, err := unix.PidfdGetfd(pidFD, number, 0)
		if errors.Is(err, unix.EBADF) {
			continue
		} else if err != nil {
			return err
		}
		if err := errors.Join(p.addSocket(name, socket, addresses), unix.Close(socket)); err != nil {
			return err
		}
	}
	return nil
}

func (p PeerTraffic) addSocket(name string, socket int, addresses []string) error {
	isListed := func(end unix.Sockaddr, err error) bool {
		a, ok := end.(*unix.SockaddrInet4)
		return err == nil && ok && slices.Contains(addresses, netip.AddrPortFrom(netip.AddrFrom4(a.Addr), uint16(a.Port)).String())
	}
	if !isListed(unix.Getsockname(socket)) && !isListed(unix.Getpeername(socket)) {
		return nil
	}
	info, err := unix.GetsockoptTCPInfo(socket, unix.IPPROTO_TCP, unix.TCP_INFO)
	if err != nil {
		return err
	}
	p[name] = Traffic{Segments: int64(info.Data_segs_out), Bytes: int64(info.Bytes_sent)}
	return nil
}
