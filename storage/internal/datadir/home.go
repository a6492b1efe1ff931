package datadir

import (
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/moby/sys/mountinfo"
	"github.com/prometheus/procfs"

	"github.com/pebbledash/pebbledash/storage/internal/identity"
)

// emptyDirFolder is in the path of each of Kubernetes' volumes that end with their pod.
const emptyDirFolder = "/kubernetes.io~empty-dir/"

// surveyHome describes the places of member/ and of the raft log. REQUIRES: d.walDir is chosen.
func (d *Dir) surveyHome(f *Facts) {
	mounts := readMounts()
	base, hidesMounts := d.placeOf(d.flagDir(), mounts)
	if files, hides := d.placeOf(d.dir, mounts); d.Exists(d.dir) && !isPartOf(files, base) {
		base = files
		hidesMounts = hides
	}
	f.Home.Place = base
	f.Home.Dir, _ = filepath.Abs(d.flagDir())
	f.HidesMounts = hidesMounts
	logDir := d.Path(LogFilesName)
	if log, hides := d.placeOf(logDir, mounts); (d.walDir != "" || d.Exists(logDir)) && !isPartOf(log, base) {
		f.Home.Log = log
		f.Log.HidesMounts = hides
	}
}

// readArrival returns the number in the file ARRIVAL, or 0. Without it, a repair at a new place needs a permit.
func (d *Dir) readArrival() int64 {
	text, _ := d.ReadFile(arrivalName)
	arrival, _ := strconv.ParseInt(string(text), 10, 64)
	return arrival
}

// RecordArrival brings the file ARRIVAL up to date. REQUIRES: the cluster has accepted the member at its present home.
func (d *Dir) RecordArrival(arrival int64) error {
	if d.readArrival() == arrival {
		return nil
	}
	return d.replaceFile(arrivalName, strconv.AppendInt(nil, arrival, 10))
}

// isPartOf reports whether a place is a plain folder below another, without a mount or a link between them.
func isPartOf(p, parent identity.Place) bool {
	rel, isBelow := pathBelow(parent.Dir, p.Dir)
	return isBelow && p.Mount == parent.Mount && (p.Inside == filepath.Join(parent.Inside, rel) || p.Inside == parent.Inside)
}

// pathBelow returns the path from dir to a file, and reports whether that file is dir or lies in it.
func pathBelow(dir, path string) (string, bool) {
	dir, _ = filepath.Abs(dir) // After an error, Rel fails too.
	path, _ = filepath.Abs(path)
	rel, err := filepath.Rel(dir, path)
	return rel, err == nil && filepath.IsLocal(rel)
}

// readMounts returns the table of mounts. It is empty after an error.
func readMounts() []*mountinfo.Info {
	mounts, _ := mountinfo.GetMounts(nil)
	return mounts
}

// placeOf describes a directory, and leaves out what the system does not tell. See Facts.HidesMounts.
func (d *Dir) placeOf(dir string, mounts []*mountinfo.Info) (p identity.Place, hidesMounts bool) {
	p.Dir, _ = filepath.Abs(dir)
	device := func(path string) any {
		found, _ := d.inodeOf(path)
		return found.device
	}
	own := device(dir)
	if own == nil && fileOf(d.fs.Stat(dir)).IsPresent { // A file system in memory has one volume.
		return identity.Place{Dir: p.Dir, Mount: "/", Inside: p.Dir}, false
	}
	resolved, err := filepath.EvalSymlinks(p.Dir)
	if own == nil || err != nil {
		return p, false
	}
	p.Mount = resolved
	for p.Mount != filepath.Dir(p.Mount) && device(filepath.Dir(p.Mount)) == own {
		p.Mount = filepath.Dir(p.Mount)
	}
	mount := mountOf(resolved, mounts)
	if mount == nil {
		return p, false
	}
	point := mount.Mountpoint
	root := mount.Root
	if below, isBelow := pathBelow(point, resolved); isBelow {
		p.Inside = filepath.Join(root, below)
	}
	if point != "/" && root != "/" {
		p.Folder = root
	}
	p.Type = mount.FSType
	p.IsVolatile = slices.Contains([]string{"overlay", "fuse.fuse-overlayfs", "tmpfs", "ramfs"}, p.Type) || strings.Contains(root, emptyDirFolder)
	if p.IsVolatile {
		p.Created = creationTime(point)
	} else if isContainerRoot(mount, mounts) {
		p.IsVolatile = true
		// The root may be a clone that has the times of its image. Each container gets a new /dev.
		p.Created = creationTime("/dev")
	}
	isShared := strings.Contains(mount.Optional, "shared:")
	isSlave := strings.Contains(mount.Optional, "master:")
	return p, root != "/" && !isShared && !isSlave
}

// isContainerRoot reports whether a mount is the root of an application's container, which can be of any type: a ZFS
// dataset, a block device, or a folder. Docker, Podman and Kubernetes mount /etc/hosts into such a root from outside. A
// host, or a system container whose root lasts, has that file itself.
func isContainerRoot(mount *mountinfo.Info, mounts []*mountinfo.Info) bool {
	return mount.Mountpoint == "/" && slices.ContainsFunc(mounts, func(m *mountinfo.Info) bool {
		if m.Mountpoint != "/etc/hosts" {
			return false
		}
		// "ip netns exec" mounts another file of the same root there.
		_, isBelowRoot := pathBelow(mount.Root, m.Root)
		return m.Major != mount.Major || m.Minor != mount.Minor || !isBelowRoot
	})
}

// mountOf returns the mount through which a directory is reached, or nil. Its path alone cannot tell, because a mount
// may cover others. mountinfo.MountOf goes by the path before Linux 5.8.
func mountOf(dir string, mounts []*mountinfo.Info) *mountinfo.Info {
	file, err := os.Open(dir)
	if err != nil {
		return nil
	}
	defer file.Close()
	self, err := procfs.Self()
	if err != nil {
		return nil
	}
	info, err := self.FDInfo(strconv.FormatUint(uint64(file.Fd()), 10))
	if err != nil {
		return nil
	}
	for _, mount := range mounts {
		if strconv.Itoa(mount.ID) == info.MntID {
			return mount
		}
	}
	return nil
}
