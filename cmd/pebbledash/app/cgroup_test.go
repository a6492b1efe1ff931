package app

import (
	"math"
	"testing"
	"testing/fstest"

	"github.com/stretchr/testify/require"
)

const (
	testCgroups = "3:cpuset:/x\n2:cpu,cpuacct:/a/b\n0::/c/d\n"
	testMounts  = "1 0 0:1 / /cpuset rw - cgroup cgroup rw,cpuset\n" +
		"2 0 0:2 / /v1 rw shared:4 - cgroup cgroup rw,cpu,cpuacct\n" +
		"3 0 0:3 / /v2 rw - cgroup2 cgroup2 rw\n"
)

func cgroupFiles(groups, mounts string, files map[string]string) fstest.MapFS {
	root := fstest.MapFS{"proc/self/cgroup": {Data: []byte(groups)}, "proc/self/mountinfo": {Data: []byte(mounts)}}
	for name, content := range files {
		root[name] = &fstest.MapFile{Data: []byte(content + "\n")}
	}
	return root
}

func TestCPUQuota(t *testing.T) {
	for _, c := range []struct {
		name  string
		files map[string]string
		want  float64
	}{
		{"v1", map[string]string{"v1/a/b/cpu.cfs_quota_us": "50000", "v1/a/b/cpu.cfs_period_us": "100000"}, 0.5},
		{"ancestor in v1", map[string]string{"v1/a/cpu.cfs_quota_us": "3000", "v1/a/cpu.cfs_period_us": "2000"}, 1.5},
		{"none in v1", map[string]string{"v1/a/b/cpu.cfs_quota_us": "-1", "v1/a/b/cpu.cfs_period_us": "100000"}, math.Inf(1)},
		{"v2", map[string]string{"v2/c/d/cpu.max": "50000 100000"}, 0.5},
		{"ancestor in v2", map[string]string{"v2/c/d/cpu.max": "300000 100000", "v2/c/cpu.max": "100000 100000"}, 1},
		{"none in v2", map[string]string{"v2/c/d/cpu.max": "max 100000", "v2/a/b/cpu.max": "1 1"}, math.Inf(1)},
	} {
		require.Equal(t, c.want, cpuQuota(cgroupFiles(testCgroups, testMounts, c.files)), c.name) //nolint:testifylint // The values are exact.
	}
}

func FuzzCPUQuota(f *testing.F) {
	f.Add(testCgroups, testMounts, "1 0")
	f.Fuzz(func(t *testing.T, groups, mounts, limit string) {
		require.Positive(t, cpuQuota(cgroupFiles(groups, mounts, map[string]string{"v2/cpu.max": limit})))
	})
}
