package convert

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/pebbledash/pebbledash/storage/alarm"
	"github.com/pebbledash/pebbledash/storage/auth"
	"github.com/pebbledash/pebbledash/storage/etcddir"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/snapshot"
)

// SpareBytes is the room that must be free beside the new files, so that the store can start on them.
const SpareBytes = 160 << 20

const (
	chunkBytes   = 4 << 20
	chunkTimeout = time.Minute
	// maxParallelFiles is how many files a member copies at once.
	maxParallelFiles = 2
)

// A build is the result of one import of etcd's data. Its JSON is part of the file format and of the protocol.
type build struct {
	ID uint64 `json:"id"`
	// Last is the last entry of etcd's log that it includes.
	Last      etcddir.Position       `json:"last"`
	Voters    []member.InitialMember `json:"voters"`
	Routes    string                 `json:"routes"`
	Revision  int64                  `json:"revision"`
	Compacted int64                  `json:"compacted"`
	// Files holds the size of each file of the state.
	Files map[string]int64 `json:"files"`
}

// A chunk names up to chunkBytes of a build.
type chunk struct {
	Build  uint64 `json:"build"`
	File   string `json:"file"`
	Offset int64  `json:"offset"`
}

func (f Folder) staged(names ...string) string {
	return f.path(convertingName, member.FolderName, filepath.Join(names...))
}

func (f Folder) checkSpare() error {
	if f.freeBytes() < SpareBytes {
		return fmt.Errorf("%w: less than %d MiB would be left beside the old and the new data", syscall.ENOSPC, SpareBytes>>20)
	}
	return nil
}

// stage replaces this member's build with the one whose state fill writes.
func (c *converter) stage(fill func() (build, error)) error {
	f := c.folder
	c.self.Build = build{}
	c.publish()
	var b build
	err := f.steps(
		func() error { return f.discard(convertingName) },
		f.checkSpare,
		func() error { return makeDir(f.staged(member.StateName)) },
		func() (err error) {
			b, err = fill()
			return err
		},
		func() error {
			id := member.Identity{ClusterID: c.self.ClusterID, MemberID: c.self.MemberID, Routes: b.Routes, Voters: b.Voters}
			for _, v := range b.Voters {
				if v.ID == id.MemberID {
					id.Name = v.Name
				}
			}
			return member.AdoptState(f.staged(), id, b.ID, member.RestoreResult{Revision: b.Revision, Compacted: b.Compacted}, c.cfg.Member.Version)
		},
		func() error {
			if c.mayLackWrites(b) {
				return member.RequestRaise(f.staged())
			}
			return nil
		},
		f.checkSpare,
		func() error { return writeJSON(f.path(convertingName, planName), b) },
	)
	if err == nil {
		c.self.Build = b
		c.publish()
	}
	return err
}

// mayLackWrites reports whether clients may have seen later revisions than b has. Data on which no etcd was ever elected
// comes from "etcdutl snapshot restore", or else from a revert, which loses nothing.
func (c *converter) mayLackWrites(b build) bool {
	isRestored := b.Last.Term == 1 && b.Revision > mvcc.FirstRevision && !exists(c.folder.path(leftName))
	return isRestored || (c.cfg.Member.ForceNewCluster && len(c.etcd.Cluster.Members) > 1)
}

// importEtcd converts the content for which this member has voted.
func (c *converter) importEtcd(ctx context.Context, id uint64, voters []member.InitialMember) (b build, err error) {
	if aside := c.folder.path(asideOf(id)); exists(aside) {
		return b, fmt.Errorf("%s is left from an earlier conversion of the same data: move it out of the directory", aside)
	}
	c.cfg.OnStatus("this member is converting the data")
	c.cfg.Member.Logger.Info("importing etcd's database", "entries_from_wal", c.self.Vote.At.Index-c.self.Applied)
	cfg := member.RestoreConfig{File: c.etcd.File, Dir: c.folder.staged(), Routes: c.cfg.Member.Routes, Logger: c.cfg.Member.Logger}
	cfg.MemoryBytes = c.cfg.Member.CacheBytes
	if c.cfg.FitRoutes != nil {
		if err := c.cfg.FitRoutes(ctx, &cfg); err != nil {
			return b, err
		}
	}
	res, err := member.ImportState(ctx, cfg)
	if err != nil {
		return b, err
	}
	b = build{
		ID: id, Last: *c.self.Vote.At, Voters: voters, Routes: cfg.Routes.String(),
		Revision: res.Revision, Compacted: res.Compacted, Files: map[string]int64{},
	}
	files, err := os.ReadDir(c.folder.staged(member.StateName))
	for _, file := range files {
		info, err := file.Info()
		if err != nil {
			return b, err
		}
		if !info.IsDir() {
			b.Files[file.Name()] = info.Size()
		}
	}
	return b, err
}

// checkTables refuses users that cannot be imported, and a cluster that etcd has found corrupt.
func checkTables(file *snapshot.File) error {
	tables, err := file.Tables()
	if err != nil {
		return err
	}
	if _, err := auth.FromBuckets(tables); err != nil {
		return err
	}
	rows, err := alarm.FromBuckets(tables)
	for _, row := range rows {
		if a, _ := alarm.Parse(row); a.Kind == alarm.Corrupt {
			return errors.New("etcd has a CORRUPT alarm: put etcd back, replace the corrupt member, and disarm the alarm")
		}
	}
	return err
}

func (c *converter) copyFrom(ctx context.Context, source answer) error {
	c.cfg.OnStatus("this member is copying the converted data from " + source.label)
	c.cfg.Member.Logger.Info("copying the converted data", "from", source.label)
	copies, ctx := errgroup.WithContext(ctx)
	copies.SetLimit(maxParallelFiles)
	for name := range source.Build.Files {
		copies.Go(func() error { return c.copyFile(ctx, source, name) })
	}
	if err := copies.Wait(); err != nil {
		return err
	}
	return syncDir(c.folder.staged(member.StateName))
}

func (c *converter) copyFile(ctx context.Context, source answer, name string) (err error) {
	if name != filepath.Base(name) {
		return fmt.Errorf("%s offers a file with the invalid name %q", source.label, name)
	}
	out, err := os.OpenFile(c.folder.staged(member.StateName, name), os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, out.Close()) }()
	for at := int64(0); at < source.Build.Files[name]; at += chunkBytes {
		data, err := c.fetch(ctx, source, methodRead, chunk{source.Build.ID, name, at})
		if err != nil {
			return waitFor("cannot copy the converted data from %s: %w", source.label, err)
		}
		if _, err := out.Write(data); err != nil {
			return err
		}
	}
	return out.Sync()
}

// readChunk serves methodRead.
func (f Folder) readChunk(b build, request []byte) ([]byte, error) {
	var c chunk
	if err := json.Unmarshal(request, &c); err != nil {
		return nil, err
	}
	if c.Build != b.ID || c.Offset < 0 || c.Offset >= b.Files[c.File] {
		return nil, errors.New("this member no longer has that data")
	}
	in, err := os.Open(f.staged(member.StateName, c.File))
	if err != nil {
		return nil, err
	}
	data := make([]byte, min(chunkBytes, b.Files[c.File]-c.Offset))
	_, err = in.ReadAt(data, c.Offset)
	return data, errors.Join(err, in.Close())
}
