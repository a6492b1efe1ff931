package export

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/internal/membership"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/snapshot"
)

// Snapshot writes the store in etcd's snapshot format. The callback receives the snapshot's size, and returns the
// writer to use.
//
// The snapshot holds all groups at one revision. It may lack acknowledged writes if no quorum is reachable.
func (bk *Backups) Snapshot(ctx context.Context, begin func(size int64) io.Writer) error {
	if !bk.env.Hold() {
		return group.ErrStopped
	}
	defer bk.env.Release()
	defer bk.state.LimitCacheGrowth()()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(bk.env.StopCtx(), cancel)()
	err := bk.snapshot(bk.env.UntilStop(ctx), begin)
	if err != nil && bk.env.StopCtx().Err() != nil {
		return group.ErrStopped
	}
	return err
}

// SumKeys returns the checksum that the keys of a snapshot must have. See [snapshot.SumKeys].
func (bk *Backups) SumKeys(ctx context.Context) (uint64, error) {
	if !bk.env.Hold() {
		return 0, group.ErrStopped
	}
	defer bk.env.Release()
	view, err := bk.newView(bk.env.UntilStop(ctx))
	if err != nil {
		return 0, err
	}
	defer view.Close()
	return snapshot.SumKeys(bk.env.UntilStop(ctx), view)
}

// quorumGrace is how long a backup waits for the newest revision even if most voters are disconnected.
const quorumGrace = 100 * time.Millisecond

// confirmedRevision is like ReadIndex, but does not wait for voters that are gone.
func (bk *Backups) confirmedRevision(ctx context.Context) (int64, error) {
	readCtx, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() {
		for readCtx.Err() == nil {
			grace, stop := context.WithTimeout(readCtx, quorumGrace)
			<-grace.Done()
			stop()
			voters := bk.replicas.Core.Replicas().Voters
			leader := bk.replicas.Core.Status().Leader
			gone := slices.DeleteFunc(slices.Clone(voters), bk.network.IsConnected)
			// Another member that leads may reach the voters.
			if 2*len(gone) >= len(voters) && (leader == bk.env.ID.MemberID || !bk.network.IsConnected(leader)) {
				cancel()
			}
		}
	}()
	rev, err := bk.cfg.ReadIndex(readCtx)
	if err != nil && ctx.Err() == nil && readCtx.Err() != nil {
		err = fmt.Errorf("most voters are disconnected: %w", group.ErrNoLeader)
	}
	return rev, err
}

func (bk *Backups) snapshot(ctx context.Context, begin func(size int64) io.Writer) error {
	view, err := bk.newView(ctx)
	if err != nil {
		return err
	}
	defer view.Close()
	view.Lender, _ = evaluate.MemoryOf(ctx).(mvcc.Lender)
	return WriteSnapshot(ctx, view, begin)
}

// WriteSnapshot is like [Backups.Snapshot], but writes the given view of a state.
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
func (bk *Backups) newView(ctx context.Context) (*mvcc.View, error) {
	stores := bk.replicas.Stores()
	for {
		rev, _, err := bk.revision(ctx)
		if err != nil {
			return nil, err
		}
		if err := bk.replicas.FinishDeletes(ctx, rev); err != nil {
			return nil, err
		}
		// Retry if rev was compacted in the meantime.
		view, err := mvcc.NewView(ctx, stores, rev, bk.replicas.Space.Compacted)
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
	members, removed, err := membership.StoredMembers(src.View)
	if err != nil {
		return err
	}
	src.Voters = replicas.Voters
	src.Learners = replicas.Learners
	src.Removed = removed
	for _, i := range members {
		src.Members = append(src.Members, snapshot.Member{
			ID: i.ID, PeerURLs: i.PeerURLs, IsLearner: slices.Contains(replicas.Learners, i.ID),
			Name: i.Name, ClientURLs: i.ClientURLs,
		})
	}
	return nil
}
