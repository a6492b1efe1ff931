//go:build linux

package main

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/pebbledash/pebbledash/pkg/flock"
)

// markName is the empty file by which the folder of a run is known.
const markName = ".kubemark"

// claimFolder creates the folder of a run. The folder is locked until the result is closed, or the process ends.
func claimFolder(dir string) (*flock.Lock, error) {
	if err := os.MkdirAll(filepath.Dir(dir), 0o755); err != nil {
		return nil, err
	}
	err := os.Mkdir(dir, 0o700)
	isOld := errors.Is(err, fs.ErrExist)
	if err != nil && !isOld {
		return nil, err
	}
	lock, err := flock.Open(dir, os.O_RDONLY, flock.Exclusive)
	if errors.Is(err, fs.ErrPermission) {
		return nil, fmt.Errorf("%s exists, and you cannot read it; add NAME=other to the make command, or SUDO=1 if a run as root has left it", dir)
	}
	if errors.Is(err, flock.ErrLocked) {
		return nil, fmt.Errorf("another run is using %s; end it with Ctrl-C, or add NAME=other to the make command", dir)
	}
	if err != nil {
		return nil, err
	}
	// The lock only improves a message, so a file system without locks will do.
	mark := filepath.Join(dir, markName)
	if !isOld {
		if err := os.WriteFile(mark, nil, 0o600); err != nil {
			return nil, errors.Join(err, lock.Close(), os.Remove(dir))
		}
		return lock, nil
	}
	if _, err := os.Lstat(mark); err != nil {
		err = fmt.Errorf("%s exists, and is not known as the folder of a run; add NAME=other to the make command, or choose another -dir", dir)
		return nil, errors.Join(err, lock.Close())
	}
	sudo := ""
	if os.Getenv("SUDO_USER") != "" {
		sudo = "sudo "
	}
	err = fmt.Errorf("an earlier run was killed or had -keep, and has left its files; delete them, and try again:\n\n%s", removal(dir, sudo))
	return nil, errors.Join(err, lock.Close())
}

// removal returns the commands that delete the folder of a run. The prefix is "sudo " or empty.
func removal(dir, prefix string) string {
	// The kernel lists resolved paths, and writes a space in them as \040.
	resolved, _ := filepath.EvalSymlinks(dir)
	mounts, _ := os.ReadFile("/proc/self/mounts")
	var commands []string
	for line := range strings.Lines(string(mounts)) {
		if point := strings.ReplaceAll(strings.Fields(line)[1], `\040`, " "); resolved != "" && strings.HasPrefix(point, resolved+"/") {
			commands = append(commands, "  "+prefix+"umount "+shellQuote(point))
		}
	}
	return strings.Join(append(commands, "  "+prefix+"rm -r "+shellQuote(dir)), "\n")
}
