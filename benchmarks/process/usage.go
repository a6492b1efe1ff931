//go:build linux

package process

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// Usage holds the CPU time and the disk writes of a process since its start.
type Usage struct {
	// CPU is the user and system time of all threads, including exited ones.
	CPU time.Duration
	// WrittenBytes counts the bytes that the process wrote to disk. It includes all dirtied pages, except pages
	// discarded before writeback.
	WrittenBytes int64
	// ReadBytes counts the bytes that were read from the disk, and not from its cache.
	ReadBytes int64
	// WakeUps counts how often the current threads have gone to sleep.
	WakeUps int64
}

// Since returns the usage since an earlier reading.
func (u Usage) Since(earlier Usage) Usage {
	return Usage{u.CPU - earlier.CPU, u.WrittenBytes - earlier.WrittenBytes, u.ReadBytes - earlier.ReadBytes, u.WakeUps - earlier.WakeUps}
}

// CPU returns the CPU time of Usage. It reads no files.
func (s *Server) CPU() (time.Duration, error) {
	cpu, err := cpuTime(s.cmd.Process.Pid)
	if err != nil {
		return 0, fmt.Errorf("cannot read the CPU time of process %d: %w", s.cmd.Process.Pid, err)
	}
	return cpu, nil
}

// Usage returns the resources that the server has used since its start.
func (s *Server) Usage() (Usage, error) {
	cpu, err := s.CPU()
	if err != nil {
		return Usage{}, err
	}
	io, err := os.ReadFile(s.proc("io"))
	if err != nil {
		return Usage{}, err
	}
	written, err := field(io, "write_bytes:")
	if err != nil {
		return Usage{}, err
	}
	cancelled, err := field(io, "cancelled_write_bytes:")
	read, readErr := field(io, "read_bytes:")
	return Usage{CPU: cpu, WrittenBytes: written - cancelled, ReadBytes: read, WakeUps: s.wakeUps()}, errors.Join(err, readErr)
}

// wakeUps ignores errors, because a thread may end at any time.
func (s *Server) wakeUps() (sum int64) {
	paths, _ := filepath.Glob(s.proc("task/*/status"))
	for _, path := range paths {
		status, _ := os.ReadFile(path)
		n, _ := field(status, "voluntary_ctxt_switches:")
		sum += n
	}
	return sum
}

// cpuTime returns the CPU time of a process. It is more precise than /proc/<pid>/stat, which counts hundredths of a
// second.
func cpuTime(pid int) (time.Duration, error) {
	// Compute the ID of the process's CPU-time clock, as clock_getcpuclockid(3) does.
	const schedulerClock = 2
	var ts unix.Timespec
	if err := unix.ClockGettime(int32(^pid)<<3|schedulerClock, &ts); err != nil {
		return 0, err
	}
	return time.Duration(ts.Nano()), nil
}

// ResetPeak resets PeakBytes.
func (s *Server) ResetPeak() error {
	return os.WriteFile(s.proc("clear_refs"), []byte("5"), 0o200)
}

// PeakBytes returns the peak resident memory since the last ResetPeak.
func (s *Server) PeakBytes() (int64, error) { return s.statusBytes("VmHWM:") }

// RSSBytes returns the current resident memory.
func (s *Server) RSSBytes() (int64, error) { return s.statusBytes("VmRSS:") }

// AnonymousBytes returns the current resident memory without mapped files.
func (s *Server) AnonymousBytes() (int64, error) { return s.statusBytes("RssAnon:") }

func (s *Server) statusBytes(name string) (int64, error) {
	status, err := os.ReadFile(s.proc("status"))
	if err != nil {
		return 0, err
	}
	kb, err := field(status, name)
	return kb << 10, err
}

func (s *Server) proc(name string) string {
	return filepath.Join("/proc", strconv.Itoa(s.cmd.Process.Pid), name)
}

// field finds the line that starts with the given name, and returns the number after that name.
func field(text []byte, name string) (int64, error) {
	for line := range bytes.Lines(text) {
		if words := bytes.Fields(line); len(words) > 1 && string(words[0]) == name {
			return strconv.ParseInt(string(words[1]), 10, 64)
		}
	}
	return 0, fmt.Errorf("process: field %q is missing from a /proc file; the file contains %q", name, text)
}

// DiskBytes returns the disk space that the data directory uses.
func (s *Server) DiskBytes() (int64, error) {
	var sum int64
	err := filepath.WalkDir(filepath.Join(s.dir, "data"), func(_ string, e fs.DirEntry, err error) error {
		if err != nil {
			return ignoreNotExist(err)
		}
		info, err := e.Info()
		if err != nil {
			return ignoreNotExist(err)
		}
		if stat, ok := info.Sys().(*syscall.Stat_t); ok && info.Mode().IsRegular() {
			const blockBytes = 512 // the unit of Stat_t.Blocks on every file system
			sum += stat.Blocks * blockBytes
		}
		return nil
	})
	return sum, err
}

// ignoreNotExist returns err, or nil if err means that a file does not exist.
func ignoreNotExist(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// Attach wraps a running process in a Server, so that its resource usage can be measured. The Server must be used for
// nothing else, and the caller must stop the process itself. The process must keep its data in dir/data.
func Attach(cmd *exec.Cmd, dir string) *Server { return &Server{cmd: cmd, dir: dir} }
