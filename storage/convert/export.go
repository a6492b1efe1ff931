package convert

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"github.com/pebbledash/pebbledash/storage/etcddir"
	"github.com/pebbledash/pebbledash/storage/inspect"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/snapshot"
)

// An export describes the files that a member has written for etcd. Its JSON is part of the file format.
type export struct {
	Revision  int64 `json:"revision"`
	Compacted int64 `json:"compacted"`
	Members   int   `json:"members"`
	// Digest covers the members, leases, users and alarms, which change without a revision.
	Digest string `json:"digest"`
	// Keys is as in [snapshot.Content]. It is nil if an older release has written the export or the attempt.
	Keys *uint64 `json:"keys,omitempty"`
}

func (e export) matches(other export) bool {
	hasSameKeys := e.Keys == nil || other.Keys == nil || *e.Keys == *other.Keys
	e.Keys = nil
	other.Keys = nil
	return hasSameKeys && e == other
}

var errMiswritten = errors.New("the written keys and values differ from the member's: check the disk, and try again")

// export writes etcd's files to revertingName, from the snapshot that save writes. etcd's cluster gets a new ID, so that
// it refuses a member with a directory from before the conversion.
func (f Folder) export(ctx context.Context, clusterID, memberID uint64, save func(io.Writer) error) (e export, err error) {
	if err := f.rehearseEtcds(); err != nil {
		return e, err
	}
	path := f.path(revertingName, etcddir.DatabaseName)
	if err := makeDir(filepath.Dir(path)); err != nil {
		return e, err
	}
	out, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return e, err
	}
	if err := cmp.Or(save(out), out.Sync(), out.Close(), f.checkSpare()); err != nil {
		return e, errors.Join(err, os.Remove(path)) // The raft log needs room to note the failure.
	}
	file, err := snapshot.Open(ctx, path, false)
	if err != nil {
		return e, err
	}
	e, members, err := describe(ctx, file)
	content, contentErr := file.Content(ctx)
	quotas, quotasErr := file.Quotas()
	if err := errors.Join(err, contentErr, quotasErr, file.Close()); err != nil {
		return e, err
	}
	res := RevertResult{DatabaseBytes: file.Size(), QuotaBytes: f.QuotaBytes, FlagChanges: f.FlagChanges, PlaneQuotas: quotas.Rows}
	if err := writeJSON(f.path(revertingName, resultName), res); err != nil {
		return e, err
	}
	if err := etcddir.Create(f.path(revertingName), clusterID, memberID, members); err != nil {
		return e, err
	}
	e.Keys = &content.Keys
	return e, f.checkExport(ctx, content)
}

// checkExport reads the finished files.
func (f Folder) checkExport(ctx context.Context, want snapshot.Content) error {
	dir, err := etcddir.Open(ctx, f.path(revertingName), f.path(revertingName, etcddir.WALName))
	if err != nil {
		return err
	}
	content, err := dir.File.Content(ctx)
	if err == nil && content != want {
		err = errMiswritten
	}
	return errors.Join(err, dir.Close())
}

func describe(ctx context.Context, file *snapshot.File) (export, []snapshot.Member, error) {
	cluster, clusterErr := file.Cluster(ctx)
	tables, tablesErr := file.Tables()
	compacted, _, compactedErr := file.Compacted()
	sum := sha256.New()
	_, _ = fmt.Fprint(sum, cluster.Members, tables)
	err := file.Leases(ctx, func(l snapshot.Lease) error {
		_, err := fmt.Fprintln(sum, l.ID, l.TTL)
		return err
	})
	e := export{max(cluster.Revision, mvcc.FirstRevision), compacted, len(cluster.Members), fmt.Sprintf("%x", sum.Sum(nil)), nil}
	return e, cluster.Members, errors.Join(clusterErr, tablesErr, compactedErr, err)
}

// revertStopped gives the directory of a cluster's only member to etcd. It returns [member.ErrLocked] if the member runs.
func (f Folder) revertStopped(ctx context.Context, isTrial bool) (res RevertResult, err error) {
	dir, err := member.OpenForInspection(member.DataDirConfig{Dir: f.DataDir})
	if err != nil {
		return res, err
	}
	id, _ := dir.Identity()
	// A copy of the directory names the log of the original, so only the flag may lead there.
	if log := dir.SeparateLogDir(); log != "" && !isSameFile(log, f.WALDir) {
		return res, errors.Join(fmt.Errorf("the raft log is in %s: give that as --wal-dir; "+
			"if this directory is a copy, copy the log into its raft/ instead", log), dir.Close())
	}
	if exists(f.path(revertingName, planName)) {
		return res, errors.Join(errors.New("the member has begun to revert: start it, and it goes on"), dir.Close())
	}
	// From here on, a member that starts finds work, and then fails to lock the folder.
	err = makeDir(f.path(revertingName))
	unlock, lockErr := f.lock()
	if lockErr == nil {
		defer unlock()
	}
	if err := cmp.Or(err, lockErr, dir.Close()); err != nil {
		return res, err
	}
	a := attempt{ID: randomID(), HasWALDir: f.WALDir != ""}
	e, err := f.export(ctx, a.ID, id.MemberID, func(out io.Writer) error { return f.saveStopped(ctx, out) })
	if err == nil && e.Members != 1 {
		err = fmt.Errorf("the cluster has %d members, and this one may lack writes: start all members, and run this command again", e.Members)
	}
	if err == nil {
		err = readJSON(f.path(revertingName, resultName), &res)
	}
	if err == nil && !isTrial {
		err = writeJSON(f.path(revertingName, planName), a)
	}
	if err != nil || isTrial {
		return res, errors.Join(err, f.discard(revertingName))
	}
	return res, f.commit(revertingName, revertedName, f.installEtcds)
}

// saveStopped writes a snapshot that includes the writes that are only in the raft log.
func (f Folder) saveStopped(ctx context.Context, out io.Writer) error {
	scratch := f.path(revertingName, "scratch")
	if err := remove(scratch); err != nil {
		return err
	}
	var doubt error
	_, err := inspect.Salvage(ctx, inspect.SalvageConfig{Dir: f.DataDir, Scratch: scratch, Report: func(kind inspect.Finding, text string) {
		if kind == inspect.FoundCopy {
			return // Files that were set aside are no part of the store.
		}
		doubt = cmp.Or(doubt, fmt.Errorf("%s: %s; start the member and run this command again, or use \"pebbledash salvage\"", kind, text))
	}}, out)
	return cmp.Or(doubt, err, remove(scratch))
}

func isSameFile(a, b string) bool {
	first, err := os.Stat(a)
	second, secondErr := os.Stat(b)
	return err == nil && secondErr == nil && os.SameFile(first, second)
}
