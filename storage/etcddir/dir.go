package etcddir

import (
	"context"
	"errors"
	"fmt"
	"math"
	"path/filepath"
	"regexp"
	"strings"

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

	memberDir, walDir string
	tail              logTail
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
func Open(ctx context.Context, memberDir, walDir string) (*Dir, error) {
	return OpenCopy(ctx, filepath.Join(memberDir, DatabaseName), memberDir, walDir)
}

// OpenCopy is like Open, but takes a copy of the database. etcd may be running.
func OpenCopy(ctx context.Context, database, memberDir, walDir string) (_ *Dir, err error) {
	d := &Dir{memberDir: memberDir, walDir: walDir}
	if d.File, err = snapshot.Open(ctx, database, true); err != nil {
		return nil, err
	}
	if d.Cluster, err = d.File.Cluster(ctx); err == nil {
		d.tail.applied = Position{Term: d.Cluster.Term, Index: d.Cluster.Index}
		err = d.tail.read(ctx, walDir)
	}
	if err != nil {
		return nil, errors.Join(err, d.Close())
	}
	d.MemberID = d.tail.memberID
	d.ClusterID = d.tail.clusterID
	return d, nil
}

// MemberOf returns the ID of the member that writes a log.
func MemberOf(ctx context.Context, walDir string) (uint64, error) {
	t := logTail{applied: Position{Index: math.MaxUint64}}
	err := t.read(ctx, walDir)
	return t.memberID, err
}

// LoadMembers corrects d.Cluster.Members, if etcd's version keeps the true list outside the database.
func (d *Dir) LoadMembers(ctx context.Context) error {
	is35 := strings.HasPrefix(d.Cluster.Version, "3.5.")
	if !is35 && knownVersion.MatchString(d.Cluster.Version) {
		return nil
	}
	// A new or restored cluster has no version until all its members have met. It might be newer, and have no v2 store.
	err := d.loadV2Members(ctx)
	if !is35 && errors.Is(err, errNoV2Store) {
		return nil
	}
	return err
}

// Last returns the end of the log.
func (d *Dir) Last() Position { return d.tail.last() }

// Close closes the database.
func (d *Dir) Close() error { return d.File.Close() }
