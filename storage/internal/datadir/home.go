package datadir

import (
	"path/filepath"
	"syscall"

	"github.com/pebbledash/pebbledash/storage/internal/identity"
)

// The types of the file systems that end with a container or a reboot, from statfs(2).
const (
	overlayMagic = 0x794c7630
	tmpMagic     = 0x01021994
)

// home describes --data-dir. It leaves out what the file system does not tell.
func (d *Dir) home() identity.Home {
	dir, _ := filepath.Abs(d.flagDir())
	h := identity.Home{Dir: dir}
	at, err := filepath.EvalSymlinks(dir)
	if err != nil {
		return h
	}
	device := func(path string) any {
		found, _ := d.inodeOf(path)
		return found.device
	}
	own, stat := device(at), syscall.Statfs_t{}
	if own == nil || syscall.Statfs(at, &stat) != nil {
		return h
	}
	for at != filepath.Dir(at) && device(filepath.Dir(at)) == own {
		at = filepath.Dir(at)
	}
	h.Mount, h.IsVolatile = at, stat.Type == overlayMagic || stat.Type == tmpMagic
	return h
}
