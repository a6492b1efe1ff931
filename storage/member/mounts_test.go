package member_test

import (
	"errors"
	"io/fs"
	"os"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/inspect"
	"github.com/pebbledash/pebbledash/storage/member"
)

// mountPointFS is a file system on which some directories are mount points: they can be emptied, but not removed or
// renamed.
type mountPointFS struct {
	engine.FS
	mountPoints []string
}

// mount makes a mount point.
func (m *mountPointFS) mount(t *testing.T, dir string) {
	t.Helper()
	require.NoError(t, m.MkdirAll(dir+"/lost+found", 0o700))
	m.mountPoints = append(m.mountPoints, dir)
}

func (m *mountPointFS) checkNotMountPoint(op string, names ...string) error {
	for _, name := range names {
		if slices.Contains(m.mountPoints, name) {
			return &fs.PathError{Op: op, Path: name, Err: syscall.EBUSY}
		}
	}
	return nil
}

func (m *mountPointFS) Remove(name string) error {
	if err := m.checkNotMountPoint("remove", name); err != nil {
		return err
	}
	return m.FS.Remove(name)
}

func (m *mountPointFS) RemoveAll(dir string) error {
	err := m.checkNotMountPoint("remove", dir)
	if err == nil {
		return m.FS.RemoveAll(dir)
	}
	names, lerr := m.List(dir)
	err = errors.Join(err, lerr)
	for _, name := range names {
		if name != "lost+found" { // The root user owns lost+found.
			err = errors.Join(err, m.FS.RemoveAll(m.PathJoin(dir, name)))
		}
	}
	return err
}

func (m *mountPointFS) Rename(from, to string) error {
	if err := m.checkNotMountPoint("rename", from, to); err != nil {
		return err
	}
	return m.FS.Rename(from, to)
}

// TestMountPoints: each subdirectory of a data directory may be a mount point, whether the member uses it or not.
// The test covers a new data directory, and one that an older binary has created.
func TestMountPoints(t *testing.T) {
	for _, dir := range []string{"log", "raft", "state", "history", "checkpoints"} {
		for _, older := range []bool{false, true} {
			t.Run(dir+map[bool]string{true: " of an older binary"}[older], func(t *testing.T) {
				disk := &mountPointFS{FS: engine.NewMem()}
				rev := int64(1)
				put := func(m *member.Member) {
					require.Equal(t, rev, m.Revision())
					rev++
					require.Equal(t, rev, do(t, m, &evaluate.Put{Key: []byte("k")}).Revision)
				}
				if older {
					if dir != "raft" { // Mount "raft" later, because the older binary has no such directory.
						disk.mount(t, "data/"+dir)
					}
					m := start(t, disk, nil, func(cfg *member.Config) { cfg.Formats = group.LogFileFormats - 1 })
					put(m)
					require.NoError(t, m.Close())
					if dir == "raft" {
						disk.mount(t, "data/"+dir)
					}
					m = start(t, disk, nil)
					require.Eventually(t, func() bool { return m.Formats() == group.NewestFormats }, time.Minute, time.Millisecond)
					put(m)
					require.NoError(t, m.Close())
				} else {
					disk.mount(t, "data/"+dir)
				}
				for range 3 {
					m := start(t, disk, nil)
					put(m)
					require.NoError(t, m.Close())
				}
				names, err := disk.List("data/log")
				names = slices.DeleteFunc(names, func(name string) bool { return name == "lost+found" })
				// An upgrade moves the logs from data/log to data/raft. The move is skipped if data/raft is a mount
				// point, because the upgrade has to replace that directory.
				stay := older && dir == "raft"
				require.Equal(t, stay, err == nil && len(names) > 0, "%v", names)
			})
		}
	}
}

// A link to an unmounted volume must not be reported as damage.
func TestInspectUnmountedVolume(t *testing.T) {
	for _, sub := range []string{"state", "raft"} {
		t.Run(sub, func(t *testing.T) {
			dir := t.TempDir()
			require.NoError(t, start(t, engine.OSFS(), nil, func(cfg *member.Config) { cfg.Dir = dir }).Close())
			link := dir + "/" + sub
			require.NoError(t, os.RemoveAll(link))
			require.NoError(t, os.Symlink(dir+"/unmounted", link))
			d, err := inspect.Open(inspect.Config{Dir: dir})
			if sub == "raft" { // The state can be read without the raft logs.
				require.NoError(t, err)
				err = d.Verify(t.Context(), func(d inspect.Damage) { t.Error(d.Error()) }, func(inspect.VerifyResult) {})
				require.NoError(t, d.Close())
			}
			require.EqualError(t, err, link+" is a broken symbolic link: check that all volumes are mounted")
		})
	}
}
