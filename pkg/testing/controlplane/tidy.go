package controlplane

import (
	"errors"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"syscall"
)

var nodeFolder = regexp.MustCompile(`Using (\S+) as root dir for hollow-kubelet`)

// TidyHollowNodes removes the folders and sockets that hollow nodes leave in /tmp. The nodes ignore TMPDIR, so it finds the
// folders in their logs. Without logs it does nothing.
//
// REQUIRES: the nodes have ended.
func TidyHollowNodes(logPaths ...string) error {
	if len(logPaths) == 0 {
		return nil
	}
	var errs []error
	for _, path := range logPaths {
		log, err := os.ReadFile(path)
		errs = append(errs, err)
		for _, m := range nodeFolder.FindAllSubmatch(log, -1) {
			errs = append(errs, os.RemoveAll(string(m[1])))
		}
	}
	// Remove a container runtime's socket only if nothing listens on it.
	sockets, err := filepath.Glob("/tmp/kubelet_remote_*.sock")
	errs = append(errs, err)
	for _, path := range sockets {
		conn, err := net.Dial("unix", path)
		if err == nil {
			_ = conn.Close()
		} else if errors.Is(err, syscall.ECONNREFUSED) {
			errs = append(errs, os.Remove(path))
		}
	}
	return errors.Join(errs...)
}
