package member

import (
	"context"
	"errors"
	"io"
	"slices"

	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/snapshot"
)

// Snapshot writes the store in etcd's snapshot format. The callback receives the snapshot's size, and returns the
// writer to use.
//
// The snapshot holds all groups at one revision. It may lack acknowledged writes if no quorum is reachable.
func (m *Member) Snapshot(ctx context.Context, begin func(size int64) io.Writer) error {
	if !m.hold() {
		return group.ErrStopped
	}
	defer m.release()
	defer m.backend.cache.LimitGrowth()()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(m.stopCtx, cancel)()
	err := m.backups.snapshot(m.untilStop(ctx), begin)
	if err != nil && m.stopCtx.Err() != nil {
		return group.ErrStopped
	}
	return err
}

func (bk *backups) snapshot(ctx context.Context, begin func(size int64) io.Writer) error {
	view, err := bk.newView(ctx)
	if err != nil {
		return err
	}
	defer view.Close()
	return WriteSnapshot(ctx, view, begin)
}

// WriteSnapshot is like [Member.Snapshot], but writes the given view of a state.
func WriteSnapshot(ctx context.Context, view *mvcc.View, begin func(size int64) io.Writer) error {
	src := snapshot.Source{View: view}
	if err := addClusterData(&src); err != nil {
		return err
	}
	b, err := snapshot.New(ctx, src)
	if err != nil {
		return err
	}
	return b.Write(ctx, begin(b.Size()))
}

// newView opens a view of all groups at one revision.
func (bk *backups) newView(ctx context.Context) (*mvcc.View, error) {
	stores := bk.backend.stores()
	for {
		rev, _, err := bk.revision(ctx)
		if err != nil {
			return nil, err
		}
		if err := bk.backend.finishDeletes(ctx, rev); err != nil {
			return nil, err
		}
		// Retry if rev was compacted in the meantime.
		view, err := mvcc.NewView(ctx, stores, rev, bk.backend.space.Compacted)
		if !errors.Is(err, mvcc.ErrCompacted) {
			return view, err
		}
	}
}

// addClusterData reads the members, users and alarms from src.View, and adds them to src for the snapshot file.
func addClusterData(src *snapshot.Source) (err error) {
	if src.Tables, err = snapshot.TablesOf(src.View); err != nil {
		return err
	}
	row, err := src.View.ConfState()
	if err != nil {
		return err
	}
	replicas, err := group.DecodeReplicas(row)
	if err != nil {
		return err
	}
	members, removed, err := StoredMembers(src.View)
	if err != nil {
		return err
	}
	src.Voters, src.Learners, src.Removed = replicas.Voters, replicas.Learners, removed
	for _, i := range members {
		src.Members = append(src.Members, snapshot.Member{
			ID: i.ID, PeerURLs: i.PeerURLs, IsLearner: slices.Contains(replicas.Learners, i.ID),
			Name: i.Name, ClientURLs: i.ClientURLs,
		})
	}
	return nil
}
