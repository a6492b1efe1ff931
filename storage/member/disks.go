package member

import "github.com/pebbledash/pebbledash/storage/headroom"

// buildDisks gives each device one allowance.
func (m *Member) buildDisks() {
	c := &m.cfg
	if c.NoPacing {
		return
	}
	newDisk := func(name string, limits headroom.Limits) *headroom.Disk {
		return headroom.New(headroom.Config{
			Name: name, Limits: limits, Clock: c.Clock, Logger: c.Logger, ProcessorWait: headroom.ProcessorWait,
		})
	}
	if m.dir.HasLogDevice() {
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
