//go:build linux

package main

import (
	"fmt"
	"strconv"
	"strings"
	"time"
)

// disk describes the limits of a disk. A zero field sets no limit.
type disk struct {
	name           string
	iops           int
	bytesPerSecond int
	syncDelay      time.Duration
}

var namedDisks = []disk{
	{name: "sd", iops: 150, bytesPerSecond: 15e6},
	{name: "cloud-iops", iops: 500, bytesPerSecond: 125e6},
	{name: bytesLimitedDisk, iops: 3000, bytesPerSecond: 10e6},
	{name: "sync10ms", syncDelay: 10 * time.Millisecond},
	{name: "unlimited"},
}

const bytesLimitedDisk = "cloud-bytes"

// parseDisk accepts the name of a disk, or limits such as "600iops+60MBps+2ms".
func parseDisk(name string) (disk, error) {
	for _, d := range namedDisks {
		if d.name == name {
			return d, nil
		}
	}
	d := disk{name: name}
	for limit := range strings.SplitSeq(name, "+") {
		switch n, unit := splitUnit(limit); unit {
		case "iops":
			d.iops = n
		case "MBps":
			d.bytesPerSecond = n * 1e6
		case "ms":
			d.syncDelay = time.Duration(n) * time.Millisecond
		default:
			return disk{}, fmt.Errorf("unknown disk %q; give a name, or limits such as 600iops+60MBps+2ms", name)
		}
	}
	return d, nil
}

// values describes the values that the load writes.
type values struct {
	name string
	// randomBytes is the size of random values. It is 0 for the values of the corpus.
	randomBytes int
}

const realValues = "real"

// parseValues accepts "real", or a size such as "12KB" or "300B".
func parseValues(name string) (values, error) {
	switch n, unit := splitUnit(name); {
	case name == realValues:
		return values{name: name}, nil
	case unit == "B":
		return values{name, n}, nil
	case unit == "KB":
		return values{name, n * 1000}, nil
	}
	return values{}, fmt.Errorf("unknown values %q; give real, or a size such as 12KB or 300B", name)
}

// splitUnit splits a text such as "12KB". The unit is empty unless the text begins with a number from 1 to a million.
func splitUnit(text string) (n int, unit string) {
	unit = strings.TrimLeft(text, "0123456789")
	n, err := strconv.Atoi(strings.TrimSuffix(text, unit))
	if err != nil || n < 1 || n > 1e6 {
		return 0, ""
	}
	return n, unit
}

// cell is one combination of the grid.
type cell struct {
	disk    disk
	values  values
	load    load
	members int
	// isLong is set for the cells of -long.
	isLong bool
	// writers overrides defaultWriters, unless it is 0.
	writers int
	// isolation is set for the cells of -isolation.
	isolation isolation
}

// threeMemberSample names the cells that also run with three members. It has every disk, kind of values and load.
var threeMemberSample = []string{
	"sd/10KB/saturated", "sd/real/storm", "cloud-iops/10KB/burst", "cloud-bytes/100KB/storm", "sync10ms/1KB/saturated",
	"unlimited/real/burst",
}

func (c cell) String() string {
	if c.isIsolation() {
		return c.isolation.name
	}
	name := fmt.Sprintf("%s/%s/%s", c.disk.name, c.values.name, c.load)
	if c.members > 1 {
		name += fmt.Sprint("/x", c.members)
	}
	return name
}

// burstWrites returns the number of writes in a burst. Both stores write most bytes twice, so the burst is sized to keep
// a disk that is limited by bytes busy for 60% of the measured time. The caps do the same for other disks.
func (c cell) burstWrites(measure time.Duration) int {
	const (
		maxBytesPerSecond  = 50e6
		maxWritesPerSecond = 8000
		meanPodBytes       = 8250
	)
	bandwidth := maxBytesPerSecond
	if c.disk.bytesPerSecond > 0 {
		bandwidth = min(bandwidth, float64(c.disk.bytesPerSecond))
	}
	valueBytes := float64(meanPodBytes)
	if c.values.randomBytes > 0 {
		valueBytes = float64(c.values.randomBytes)
	}
	return max(1, int(0.3*measure.Seconds()*min(bandwidth/valueBytes, maxWritesPerSecond)))
}

// needsAllProcessors reports whether the stores of an isolation cell must take turns. Large batches get past a limit of
// operations, and real values shrink so much that a disk of 10 MB/s takes thousands.
func (c cell) needsAllProcessors() bool {
	isQuick := c.disk.bytesPerSecond == 0 || (c.values.randomBytes == 0 && c.disk.bytesPerSecond >= 10e6)
	return !c.isLong && (isQuick || c.members > 1)
}
