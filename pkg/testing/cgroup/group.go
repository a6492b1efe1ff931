package cgroup

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
)

const root = "/sys/fs/cgroup"

// A Group is a control group.
type Group struct {
	Dir string
	// IsV1 is set if the controller has a hierarchy of its own. Its files then have other names.
	IsV1 bool
}

// New creates a group whose name begins with prefix. The controller has its name in cgroup v1, such as "blkio".
func New(controller, prefix string) (*Group, error) {
	parent := filepath.Join(root, controller)
	_, err := os.Stat(filepath.Join(parent, "tasks"))
	g := &Group{IsV1: err == nil}
	if !g.IsV1 {
		parent = root
	}
	if g.Dir, err = os.MkdirTemp(parent, prefix); err != nil {
		return nil, fmt.Errorf("cannot make a control group; that needs root, and a container must be privileged: %w", err)
	}
	return g, nil
}

// Set writes to a file of the group. It never creates one, because that would limit nothing.
func (g *Group) Set(file, text string) error {
	f, err := os.OpenFile(filepath.Join(g.Dir, file), os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	_, err = f.WriteString(text)
	return errors.Join(err, f.Close())
}

// Attach moves a process into the group.
func (g *Group) Attach(pid int) error { return g.Set("cgroup.procs", strconv.Itoa(pid)) }

// Remove removes the group. REQUIRES: its processes have ended.
func (g *Group) Remove() error { return os.Remove(g.Dir) }
