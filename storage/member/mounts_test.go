package member_test

import (
	"errors"
	"io/fs"
	"os"
	"slices"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/evaluate"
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
// The test covers a new data directory, and one of the first release.
func TestMountPoints(t *testing.T) {
	for _, dir := range []string{"log", "raft", "state", "history", "checkpoints"} {
		for _, older := range []bool{false, true} {
			t.Run(dir+map[bool]string{true: " of the first release"}[older], func(t *testing.T) {
				disk := &mountPointFS{FS: engine.NewMem()}
				rev := int64(1)
				if older {
					rev = firstRelease(t, disk)
				}
				disk.mount(t, "data/"+dir)
				if older && dir == "raft" {
					// The move of the logs has to replace that directory.
					require.ErrorContains(t, failToOpen(t, disk), "unmount it for this start")
					disk.mountPoints = nil
					require.NoError(t, disk.RemoveAll("data/raft"))
				}
				for range 3 {
					m := start(t, disk, nil, asFirstRelease)
					require.Equal(t, rev, m.Revision())
					rev++
					require.Equal(t, rev, do(t, m, &evaluate.Put{Key: []byte("k")}).Revision)
					require.NoError(t, m.Close())
				}
				names, _ := disk.List("data/log")
				require.Subset(t, []string{"lost+found"}, names)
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
