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
	for _, dir := range cgroupDirs(root) {
		text, _ := fs.ReadFile(root, path.Join(".", dir, "memory.high")) // A group without the controller has no file.
		high, err := strconv.ParseUint(strings.TrimSpace(string(text)), 10, 64)
		if err == nil && high > 0 && (!ok || high < lowest) {
			lowest = high
			ok = true
		}
	}
	return lowest, ok
}

// cgroupDirs returns the directories of this process's group in cgroup v2, and of its ancestors, in every mount.
func cgroupDirs(root fs.FS) (dirs []string) {
	// Without these files there is no limit, and memlimit reports other failures.
	groups, _ := fs.ReadFile(root, "proc/self/cgroup")
	mounts, _ := fs.ReadFile(root, "proc/self/mountinfo")
	_, group, ok := strings.Cut("\n"+string(groups), "\n0::")
	if !ok {
		return nil
	}
	group, _, _ = strings.Cut(group, "\n")
	unescape := strings.NewReplacer(`\040`, " ", `\011`, "\t", `\012`, "\n", `\134`, `\`).Replace
	for line := range strings.Lines(string(mounts)) {
		before, _, isCgroup2 := strings.Cut(line, " - cgroup2 ")
		fields := strings.Fields(before)
		if !isCgroup2 || len(fields) < 5 {
			continue
		}
		mountRoot := strings.TrimSuffix(unescape(fields[3]), "/")
		below, isVisible := strings.CutPrefix(group+"/", mountRoot+"/")
		if !isVisible || strings.HasPrefix(below, "../") {
			continue
		}
		dir := unescape(fields[4])
		dirs = append(dirs, dir)
		for name := range strings.FieldsFuncSeq(below, func(r rune) bool { return r == '/' }) {
			dir = path.Join(dir, name)
			dirs = append(dirs, dir)
		}
	}
	return dirs
}
