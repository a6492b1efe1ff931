package member

import (
	"syscall"

	"github.com/pebbledash/pebbledash/storage/headroom"
	"github.com/pebbledash/pebbledash/storage/internal/datadir"
)

// hasLogDevice reports whether the raft log is known to be on another device than the member's other files.
func hasLogDevice(dir *datadir.Dir) bool {
	stat := func(name string) *syscall.Stat_t {
		info, err := dir.FS().Stat(dir.Path(name))
		if err != nil {
			return nil
		}
		stat, _ := info.Sys().(*syscall.Stat_t)
		return stat
	}
	if dir.SeparateLogDir() == "" {
		return false
	}
	data := stat("")
	log := stat(datadir.LogFilesName)
	return data != nil && log != nil && data.Dev != log.Dev
}

// buildDisks gives each device one allowance.
func (m *Member) buildDisks(hasLogDevice bool) {
	c := &m.cfg
	if c.NoPacing {
		return
	}
	newDisk := func(name string, limits headroom.Limits) *headroom.Disk {
		return headroom.New(headroom.Config{
			Name: name, Limits: limits, Clock: c.Clock, Logger: c.Logger, ProcessorWait: headroom.ProcessorWait,
		})
	}
	if hasLogDevice {
		m.disks = headroom.Collector{newDisk("data", c.DiskLimits), newDisk("wal", c.WALDiskLimits)}
	} else {
		if c.WALDiskLimits != (headroom.Limits{}) {
			c.Logger.Warn("--wal-disk-limits is set, but the raft log is on the device of --data-dir; that device gets the " +
				"lower limits of the two flags")
		}
		m.disks = headroom.Collector{newDisk("data", c.DiskLimits.Lower(c.WALDiskLimits))}
	}
	m.env.DataDisk = m.disks[0]
	m.env.LogDisk = m.disks[len(m.disks)-1]
}
