package convert

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/pebbledash/pebbledash/storage/etcddir"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/snapshot"
)

// A Plan describes the cluster that the converter finds in a directory.
type Plan struct {
	ClusterID, MemberID uint64
	Members             []snapshot.Member
}

// DryRun takes the steps of a conversion that need no other member, while etcd runs in the directory. It leaves no file.
//
// etcd locks its database and changes it, so save must write a snapshot from this member.
func (f Folder) DryRun(ctx context.Context, save func(io.Writer) error) (p Plan, err error) {
	if _, err := os.Stat(f.path(etcddir.DatabaseName)); err != nil {
		return p, fmt.Errorf("found no data of etcd: %w; run this command on the member's machine, as root or etcd's user, "+
			"with etcd's --data-dir", err)
	}
	if err := errors.Join(member.CheckOneStore(f.DataDir), f.checkOwner()); err != nil {
		return p, err
	}
	// The copy holds Secrets. Without a name, it cannot outlast the process.
	copied, err := os.CreateTemp(f.path(), probeName)
	if err != nil {
		return p, err
	}
	defer func() { err = errors.Join(err, copied.Close()) }()
	if err := os.Remove(copied.Name()); err != nil {
		return p, err
	}
	if err := save(&pacedWriter{folder: f, file: copied}); err != nil {
		return p, fmt.Errorf("cannot copy etcd's database: %w", err)
	}
	dir, err := etcddir.OpenCopy(ctx, fmt.Sprint("/dev/fd/", copied.Fd()), f.path(), f.walDir())
	if err != nil {
		return p, fmt.Errorf("cannot read etcd's files: %w; check --wal-dir, or replace this member", err)
	}
	defer func() { err = errors.Join(err, dir.Close()) }()
	if err := f.examine(ctx, dir); err != nil {
		return p, err
	}
	if err := checkTables(dir.File); err != nil {
		return p, err
	}
	if _, err := dir.File.Content(ctx); err != nil {
		return p, fmt.Errorf("cannot read etcd's database: %w; replace this member", err)
	}
	_, err = votersOf(dir.Cluster.Members, dir.MemberID, nil)
	return Plan{dir.ClusterID, dir.MemberID, dir.Cluster.Members}, err
}

// A pacedWriter spares the etcd on the same disk: it neither fills the disk, nor piles up data ahead of etcd's syncs.
type pacedWriter struct {
	folder   Folder
	file     *os.File
	unsynced int
}

// Write implements io.Writer.
func (w *pacedWriter) Write(p []byte) (int, error) {
	if w.unsynced += len(p); w.unsynced > chunkBytes {
		w.unsynced = 0
		if err := errors.Join(w.file.Sync(), w.folder.checkSpare()); err != nil {
			return 0, fmt.Errorf("%w; free some space, or defragment etcd", err)
		}
	}
	return w.file.Write(p)
}
