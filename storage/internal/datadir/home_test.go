package datadir

import (
	"testing"

	"github.com/moby/sys/mountinfo"
	"github.com/stretchr/testify/require"
)

// A start asks many questions about its directory. Only one of them needs the table of mounts.
func TestSurveyLeavesOutTheHome(t *testing.T) {
	cfg := Config{DataDir: t.TempDir()}
	require.Zero(t, Survey(cfg).Home)
	require.Equal(t, cfg.DataDir, SurveyWithHome(cfg).Home.Dir)
}

// The devices are those that the lock has found. So a later error cannot make two of them look like one.
func TestHasLogDevice(t *testing.T) {
	for device, want := range map[int]bool{1: false, 2: true} {
		d := &Dir{pinned: inode{device: 1, number: 7}}
		d.pinnedLog.Store(&inode{device: device, number: 8})
		require.Equal(t, want, d.HasLogDevice())
	}
}

func TestIsContainerRoot(t *testing.T) {
	mount := func(major, minor int, root, point string) *mountinfo.Info {
		return &mountinfo.Info{Major: major, Minor: minor, Root: root, Mountpoint: point}
	}
	hosts := mount(8, 1, "/var/lib/kubelet/pods/1/etc-hosts", "/etc/hosts")
	for name, row := range map[string]struct {
		own, other *mountinfo.Info
		want       bool
	}{
		"a container on ZFS":        {mount(0, 50, "/", "/"), hosts, true},
		"a container on a device":   {mount(253, 3, "/rootfs", "/"), hosts, true},
		"a container in a folder":   {mount(8, 1, "/var/lib/containerd/snapshots/7", "/"), hosts, true},
		"a volume of a container":   {mount(8, 2, "/", "/var/lib/etcd"), hosts, false},
		"a host":                    {mount(8, 1, "/", "/"), mount(0, 9, "/", "/dev"), false},
		"a network namespace":       {mount(8, 1, "/", "/"), mount(8, 1, "/etc/netns/a/hosts", "/etc/hosts"), false},
		"the same, on a btrfs root": {mount(0, 30, "/@", "/"), mount(0, 30, "/@/etc/netns/a/hosts", "/etc/hosts"), false},
		"the host of a container":   {mount(8, 1, "/", "/"), mount(8, 2, "/hosts", "/run/rootfs/etc/hosts"), false},
	} {
		require.Equal(t, row.want, isContainerRoot(row.own, []*mountinfo.Info{row.own, row.other}), name)
	}
}
