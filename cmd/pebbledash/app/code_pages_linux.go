package app

import (
	"bufio"
	"debug/elf"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"golang.org/x/sys/unix"
)

// program is the executable of this process.
type program struct {
	path string
	// readOnlyOffsets holds the file offsets of the ELF segments with code and constants.
	readOnlyOffsets map[uint64]bool
}

func ownProgram() (p program, err error) {
	const self = "/proc/self/exe"
	if p.path, err = os.Readlink(self); err != nil {
		return p, err
	}
	file, err := elf.Open(self)
	if err != nil {
		return p, err
	}
	p.readOnlyOffsets = map[uint64]bool{}
	for _, part := range file.Progs {
		if part.Type == elf.PT_LOAD && part.Flags&elf.PF_W == 0 {
			p.readOnlyOffsets[part.Off&^uint64(os.Getpagesize()-1)] = true
		}
	}
	return p, file.Close()
}

// releasePages drops code and constants from the process's memory. The kernel faults them in again on demand.
func (p program) releasePages() error {
	maps, err := os.Open("/proc/self/smaps")
	if err != nil {
		return err
	}
	defer func() { _ = maps.Close() }()
	mappings, err := p.mappings(maps)
	for _, m := range mappings {
		_, _, failure := unix.Syscall(unix.SYS_MADVISE, m.start, m.end-m.start, unix.MADV_DONTNEED)
		if failure != 0 {
			err = errors.Join(err, failure)
		}
	}
	return err
}

// mapping is a range of addresses.
type mapping struct{ start, end uintptr }

// mappings parses smaps, and returns the read-only memory mappings of the executable file. It omits any mapping that
// contains a modified page.
func (p program) mappings(smaps io.Reader) (found []mapping, err error) {
	lines := bufio.NewScanner(smaps)
	for constant := false; lines.Scan(); {
		line := lines.Text()
		name, rest, _ := strings.Cut(line, " ")
		switch name {
		case "Anonymous:", "Swap:":
			// Skip a mapping with modified pages. They may hold patches from a debugger or kernel probe, which
			// MADV_DONTNEED would discard.
			if constant && strings.TrimSpace(rest) != "0 kB" {
				found, constant = found[:len(found)-1], false
			}
			continue
		}
		if strings.HasSuffix(name, ":") {
			continue
		}
		var m mapping
		var rights string
		var offset uint64
		if _, err := fmt.Sscanf(line, "%x-%x %s %x", &m.start, &m.end, &rights, &offset); err != nil {
			return nil, fmt.Errorf("cannot parse the memory mappings of this process: %w", err)
		}
		constant = strings.HasSuffix(line, " "+p.path) && !strings.Contains(rights, "w") && p.readOnlyOffsets[offset]
		if constant {
			found = append(found, m)
		}
	}
	return found, lines.Err()
}
