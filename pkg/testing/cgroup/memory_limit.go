package cgroup

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
)

// A MemoryLimit starts programs with a limit of memory. Each start gets a new group, and is in it before the program reads
// its limit.
type MemoryLimit struct {
	// trial is an empty group that has accepted the limit. The names of the other groups begin with its name.
	trial *Group
	file  string
	bytes int64
}

// NewMemoryLimit returns an error unless such groups can be made. Their names begin with prefix. The caller must call Remove.
func NewMemoryLimit(prefix string, bytes int64) (*MemoryLimit, error) {
	g, err := New("memory", prefix)
	if err != nil {
		return nil, err
	}
	l := &MemoryLimit{trial: g, file: "memory.max", bytes: bytes}
	if g.IsV1 {
		l.file = "memory.limit_in_bytes"
	}
	if err := g.Set(l.file, strconv.FormatInt(bytes, 10)); err != nil {
		return nil, errors.Join(fmt.Errorf("cannot limit the memory: %w", err), os.RemoveAll(g.Dir))
	}
	return l, nil
}

// WriteScript writes a script that runs a command within the limit, and appends its own arguments. The words of the
// command may use the shell's variables.
func (l *MemoryLimit) WriteScript(path string, command ...string) error {
	var words []string
	for _, word := range command {
		words = append(words, strconv.Quote(word))
	}
	text := fmt.Appendf(nil, "#!/bin/sh -e\ng=%s-$$\nmkdir -p $g\necho %d >$g/%s\necho $$ >$g/cgroup.procs\nexec %s \"$@\"\n",
		l.trial.Dir, l.bytes, l.file, strings.Join(words, " "))
	// A concurrent fork would inherit the open file, which could then not be executed.
	syscall.ForkLock.RLock()
	defer syscall.ForkLock.RUnlock()
	return os.WriteFile(path, text, 0o700)
}

// DirOf returns the directory of the group of a process that a script has started.
func (l *MemoryLimit) DirOf(pid int) string { return fmt.Sprint(l.trial.Dir, "-", pid) }

// Remove removes all groups. It does nothing if l is nil. REQUIRES: the programs have ended.
func (l *MemoryLimit) Remove() error {
	if l == nil {
		return nil
	}
	dirs, err := filepath.Glob(l.trial.Dir + "-*")
	for _, dir := range dirs {
		err = errors.Join(err, os.Remove(dir))
	}
	return errors.Join(err, l.trial.Remove())
}
