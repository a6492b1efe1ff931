package datadir

import (
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"

	"github.com/prometheus/procfs"

	"github.com/pebbledash/pebbledash/storage/internal/identity"
)

// The types of the file systems that end with a container or a reboot, from statfs(2).
const (
	overlayMagic = 0x794c7630
	tmpMagic     = 0x01021994
)

// surveyHome describes --data-dir and --wal-dir. REQUIRES: d.walDir is chosen.
func (d *Dir) surveyHome(f *Facts) {
	var data identity.Place
	data, f.HidesMounts = d.placeOf(d.flagDir())
	f.Home = identity.Home{Dir: data.Dir, Mount: data.Mount, Inside: data.Inside, IsVolatile: data.IsVolatile}
	if d.walDir != "" {
		f.Home.Log, f.Log.HidesMounts = d.placeOf(d.walDir)
	}
}

// placeOf describes a directory, and leaves out what the system does not tell. See Facts.HidesMounts.
func (d *Dir) placeOf(dir string) (p identity.Place, hidesMounts bool) {
	p.Dir, _ = filepath.Abs(dir)
	resolved, err := filepath.EvalSymlinks(p.Dir)
	if err != nil {
		return p, false
	}
	device := func(path string) any {
		found, _ := d.inodeOf(path)
		return found.device
	}
	own := device(resolved)
	var stat syscall.Statfs_t
	if own == nil || syscall.Statfs(resolved, &stat) != nil {
		return p, false
	}
	p.IsVolatile = stat.Type == overlayMagic || stat.Type == tmpMagic
	p.Mount = resolved
	for p.Mount != filepath.Dir(p.Mount) && device(filepath.Dir(p.Mount)) == own {
		p.Mount = filepath.Dir(p.Mount)
	}
	mount := mountOf(resolved)
	if mount == nil {
		return p, false
	}
	if below, isBelow := strings.CutPrefix(resolved, unescapeMount(mount.MountPoint)); isBelow {
		p.Inside = filepath.Join(unescapeMount(mount.Root), below)
	}
	_, isShared := mount.OptionalFields["shared"]
	_, isSlave := mount.OptionalFields["master"]
	return p, mount.Root != "/" && !isShared && !isSlave
}

// mountOf returns the mount through which a directory is reached, or nil. Its path alone cannot tell, because a mount
// may cover others.
func mountOf(dir string) *procfs.MountInfo {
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
	mounts, _ := self.MountInfo() // After an error there are none.
	for _, mount := range mounts {
		if strconv.Itoa(mount.MountID) == info.MntID {
			return mount
		}
	}
	return nil
}

// unescapeMount decodes a path in mountinfo; see proc_pid_mountinfo(5).
func unescapeMount(path string) string {
	return strings.NewReplacer(`\040`, " ", `\011`, "\t", `\012`, "\n", `\134`, `\`).Replace(path)
}
