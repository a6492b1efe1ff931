//go:build linux

package process

import (
	"errors"
	"fmt"
	"math"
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
		_, address, _ := strings.Cut(s.member.PeerURL(), "://")
		peerAddresses = append(peerAddresses, address)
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
	return eachSocket(pid, func(name string, socket int) error { return p.addSocket(name, socket, addresses) })
}

// DropLongPacketsFrom makes s lose the long packets on its open connections with another member. TCP delivers nothing that
// follows a lost packet, so s lags until those connections end.
func (s *Server) DropLongPacketsFrom(other *Server) error {
	const maxPacketBytes = 1000
	filter := []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_LEN},
		{Code: unix.BPF_JMP | unix.BPF_JGT | unix.BPF_K, K: maxPacketBytes, Jf: 1},
		{Code: unix.BPF_RET | unix.BPF_K, K: 0},
		{Code: unix.BPF_RET | unix.BPF_K, K: math.MaxUint32},
	}
	// Each element holds the near and the far end, as s sees them.
	connections := map[[2]string]bool{}
	err := eachSocket(other.Pid(), func(_ string, socket int) error {
		connections[[2]string{addressOf(unix.Getpeername(socket)), addressOf(unix.Getsockname(socket))}] = true
		return nil
	})
	if err != nil {
		return err
	}
	return eachSocket(s.Pid(), func(_ string, socket int) error {
		ends := [2]string{addressOf(unix.Getsockname(socket)), addressOf(unix.Getpeername(socket))}
		if !connections[ends] || slices.Contains(ends[:], "") {
			return nil
		}
		return unix.SetsockoptSockFprog(socket, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, &unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]})
	})
}

// addressOf returns one end of a connection as host:port, or "" unless it is an IPv4 address.
func addressOf(end unix.Sockaddr, err error) string {
	a, ok := end.(*unix.SockaddrInet4)
	if err != nil || !ok {
		return ""
	}
	return netip.AddrPortFrom(netip.AddrFrom4(a.Addr), uint16(a.Port)).String()
}

// eachSocket calls fn with the name and a copy of each socket of a process.
func eachSocket(pid int, fn func(name string, socket int) error) error {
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
		if err := errors.Join(fn(name, socket), unix.Close(socket)); err != nil {
			return err
		}
	}
	return nil
}

// addSocket adds a socket if it has one of the addresses at either end.
func (p PeerTraffic) addSocket(name string, socket int, addresses []string) error {
	if !slices.Contains(addresses, addressOf(unix.Getsockname(socket))) && !slices.Contains(addresses, addressOf(unix.Getpeername(socket))) {
		return nil
	}
	info, err := unix.GetsockoptTCPInfo(socket, unix.IPPROTO_TCP, unix.TCP_INFO)
	if err != nil {
		return err
	}
	p[name] = Traffic{Segments: int64(info.Data_segs_out), Bytes: int64(info.Bytes_sent)}
	return nil
}
