package preflight

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"github.com/pebbledash/pebbledash/gateway/dial"
	"github.com/pebbledash/pebbledash/storage/convert"
	"github.com/pebbledash/pebbledash/storage/etcddir"
	"github.com/pebbledash/pebbledash/storage/member"
)

// DryRun runs the converter's first steps on this machine's data directory, and adds the findings. It returns how long
// the steps took.
func (r *Report) DryRun(ctx context.Context, s Survey, set Settings, to dial.Config) Timing {
	dir := set.Folder.DataDir
	if s.IsConverted {
		r.Addf(Note, "directory", "the cluster runs Pebbledash already")
		return Timing{}
	}
	// A relative path depends on etcd's working directory, which is unknown.
	if _, err := os.Stat(dir); errors.Is(err, os.ErrNotExist) && !filepath.IsAbs(dir) {
		r.Addf(Problem, "directory", "NOT CHECKED: the settings do not tell where this machine has etcd's data; give an absolute --data-dir")
		return Timing{}
	}
	var copied time.Time
	began := time.Now()
	plan, err := set.Folder.DryRun(ctx, func(out io.Writer) error {
		defer func() { copied = time.Now() }()
		id, err := etcddir.MemberOf(ctx, set.Folder.WALDir)
		if err != nil {
			return fmt.Errorf("%w; check --wal-dir", err)
		}
		for _, m := range s.Members {
			if m.ID == id {
				to.Endpoints = slices.Concat(to.Endpoints, m.ClientURLs)
			}
		}
		return saveSnapshot(ctx, to, id, out)
	})
	if err == nil {
		err = checkPlan(plan, s, set.PeerURLs)
	}
	if err != nil {
		r.Addf(Problem, "directory", "%v", err)
		return Timing{}
	}
	r.Addf(OK, "directory", "read the database and the WAL in %s; both can be moved to stray/", dir)
	return Timing{Copy: copied.Sub(began), Read: time.Since(copied)}
}

// checkPlan returns an error unless the converter would look for the members where they are.
func checkPlan(plan convert.Plan, s Survey, advertised []string) error {
	var stored, running []string
	for _, m := range plan.Members {
		stored = append(stored, fmt.Sprint(member.FormatID(m.ID), slices.Sorted(slices.Values(m.PeerURLs))))
	}
	for _, m := range s.Members {
		running = append(running, fmt.Sprint(member.FormatID(m.ID), slices.Sorted(slices.Values(m.PeerURLs))))
		if m.ID != plan.MemberID && slices.ContainsFunc(advertised, func(u string) bool { return slices.Contains(m.PeerURLs, u) }) {
			return fmt.Errorf("etcd lists this member's peer URL for %s: correct the list with \"etcdctl member update\"", m.Name)
		}
	}
	slices.Sort(stored)
	slices.Sort(running)
	switch {
	case plan.ClusterID != s.ClusterID:
		return errors.New("the data directory belongs to another cluster: check --data-dir and --endpoints")
	case !slices.Equal(stored, running):
		return fmt.Errorf("etcd's files list the members %v, but etcd runs with %v: upgrade etcd to its newest patch release, "+
			"or replace this member", stored, running)
	}
	return nil
}

// saveSnapshot copies the database of the member with the given ID.
func saveSnapshot(ctx context.Context, to dial.Config, id uint64, out io.Writer) (err error) {
	conn, err := dial.First(ctx, to, func(ctx context.Context, conn *grpc.ClientConn) error {
		status, err := pb.NewMaintenanceClient(conn).Status(ctx, &pb.StatusRequest{})
		if err == nil && status.Header.GetMemberId() != id {
			return errOtherMember
		}
		return err
	})
	if err != nil {
		return fmt.Errorf("cannot reach the directory's member, %x: %w; check --data-dir and --endpoints", id, err)
	}
	defer func() { err = errors.Join(err, conn.Close()) }()
	stream, err := pb.NewMaintenanceClient(conn).Snapshot(ctx, &pb.SnapshotRequest{})
	for err == nil {
		var piece *pb.SnapshotResponse
		if piece, err = stream.Recv(); err == nil {
			_, err = out.Write(piece.Blob)
		}
	}
	if errors.Is(err, io.EOF) {
		return nil
	}
	return err
}
