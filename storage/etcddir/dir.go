package etcddir

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"regexp"

	"github.com/pebbledash/pebbledash/storage/snapshot"
)

// The names in etcd's folder member/.
const (
	SnapName     = "snap"
	WALName      = "wal"
	DatabaseName = "snap/db"
)

// Dir is the data of a stopped etcd member.
type Dir struct {
	// File is the database. Replay amends it.
	File *snapshot.File
	// Cluster comes from the database, without the log.
	Cluster             snapshot.Cluster
	MemberID, ClusterID uint64

	tail logTail
}

// ErrNoLog means that the database has no raft log.
var ErrNoLog = errors.New("etcd's WAL is missing")

var knownVersion = regexp.MustCompile(`^3\.[567]\.`)

// CheckVersion returns an error unless the data of the given version of etcd can be converted.
func CheckVersion(version string) error {
	if !knownVersion.MatchString(version) {
		return fmt.Errorf("the data is that of etcd %s, but only 3.5 to 3.7 can be converted: use \"pebbledash migrate\"", version)
	}
	return nil
}

// Open opens etcd's folder member/, whose log is in walDir.
func Open(ctx context.Context, memberDir, walDir string) (_ *Dir, err error) {
	d := new(Dir)
	if d.File, err = snapshot.Open(ctx, filepath.Join(memberDir, DatabaseName), true); err != nil {
		return nil, err
	}
	if d.Cluster, err = d.File.Cluster(ctx); err == nil {
		d.tail.applied = Position{Term: d.Cluster.Term, Index: d.Cluster.Index}
		err = d.tail.read(ctx, walDir)
	}
	if err != nil {
		return nil, errors.Join(err, d.Close())
	}
	d.MemberID, d.ClusterID = d.tail.memberID, d.tail.clusterID
	return d, nil
}

// Last returns the end of the log.
func (d *Dir) Last() Position { return d.tail.last() }

// Close closes the database.
func (d *Dir) Close() error { return d.File.Close() }
