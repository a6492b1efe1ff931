package app

import (
	"errors"
	"io/fs"
	"path"
	"strconv"
	"strings"

	"github.com/KimMachineGun/automemlimit/memlimit"
)

// withMemoryHigh lowers the result of memlimit.FromCgroup to the memory.high of cgroup v2. Above that value, the kernel
// throttles a process so hard that it loses its elections. root is the root of the file system.
func withMemoryHigh(root fs.FS, limit uint64, err error) (uint64, error) {
	high, ok := memoryHigh(root)
	if ok && (errors.Is(err, memlimit.ErrNoLimit) || (err == nil && high < limit)) {
		return high, nil
	}
	return limit, err
}

// memoryHigh returns the lowest memory.high of this process's control group and of its visible ancestors.
func memoryHigh(root fs.FS) (lowest uint64, ok bool) {
	for _, dir := range cgroupDirs(root, cgroupV2) {
		text, _ := fs.ReadFile(root, path.Join(".", dir, "memory.high")) // A group without the controller has no file.
		high, err := strconv.ParseUint(strings.TrimSpace(string(text)), 10, 64)
		if err == nil && high > 0 && (!ok || high < lowest) {
			lowest = high
			ok = true
		}
	}
	return lowest, ok
}
