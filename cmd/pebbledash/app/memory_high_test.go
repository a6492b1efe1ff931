package app

import (
	"testing"
	"testing/fstest"

	"github.com/KimMachineGun/automemlimit/memlimit"
	"github.com/stretchr/testify/require"
)

func TestMemoryHighIsLimit(t *testing.T) {
	for _, c := range []struct {
		name, group, mountRoot string
		// highs maps directories below the mount point to their memory.high.
		highs map[string]string
		// maxBytes and want are 0 for no limit.
		maxBytes, want uint64
	}{
		{"own group", "/a/b", "/", map[string]string{"a/b/": "100"}, 0, 100},
		{"ancestor", "/a/b", "/", map[string]string{"a/": "50", "a/b/": "100", "c/": "1"}, 200, 50},
		{"lower memory.max", "/a", "/", map[string]string{"a/": "100"}, 70, 70},
		{"not set", "/a", "/", map[string]string{"a/": "max"}, 0, 0},
		{"namespace of a container", "/", "/", map[string]string{"": "100"}, 200, 100},
		{"mount of a subtree", "/a b/c", `/a\040b`, map[string]string{"c/": "100"}, 0, 100},
		{"mount of another subtree", "/ab", "/a", map[string]string{"": "100"}, 0, 0},
		{"outside the namespace", "/../a", "/", map[string]string{"": "100"}, 0, 0},
	} {
		root := fstest.MapFS{
			"proc/self/cgroup": {Data: []byte("10:cpu:/x\n0::" + c.group + "\n")},
			"proc/self/mountinfo": {Data: []byte("1 0 8:1 / / rw - ext4 /dev/sda1 rw\n" +
				"2 1 0:2 " + c.mountRoot + " /sys/fs/cgroup rw shared:4 - cgroup2 cgroup2 rw\n")},
		}
		for dir, high := range c.highs {
			root["sys/fs/cgroup/"+dir+"memory.high"] = &fstest.MapFile{Data: []byte(high + "\n")}
		}
		var err error
		if c.maxBytes == 0 {
			err = memlimit.ErrNoLimit
		}
		limit, err := withMemoryHigh(root, c.maxBytes, err)
		require.Equal(t, c.want, limit, c.name)
		require.Equal(t, c.want == 0, err != nil, c.name)
	}
}
