//go:build linux

package main

import (
	"errors"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"syscall"
)

var nodeFolder = regexp.MustCompile(`Using (\S+) as root dir for hollow-kubelet`)

// tidyNodes removes the folders and sockets that the hollow nodes leave in /tmp.
//
// REQUIRES: the nodes have ended.
func (c *cluster) tidyNodes() error {
	// The hollow nodes ignore TMPDIR when they create their temporary folders. So read the folders' paths from the
	// nodes' log.
	log, err := os.ReadFile((&child{name: hollowNodes, dir: c.dir}).log())
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	errs := []error{err}
	for _, m := range nodeFolder.FindAllSubmatch(log, -1) {
		errs = append(errs, os.RemoveAll(string(m[1])))
	}
	// Remove a container runtime socket only if nothing listens on it.
	sockets, err := filepath.Glob("/tmp/kubelet_remote_*.sock")
	errs = append(errs, err)
	for _, path := range sockets {
		conn, err := net.Dial("unix", path)
		if err == nil {
			_ = conn.Close()
			continue
		}
		if errors.Is(err, syscall.ECONNREFUSED) {
			errs = append(errs, os.Remove(path))
		}
	}
	return errors.Join(errs...)
}
