package member

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/pebbledash/pebbledash/storage/alarm"
	"github.com/pebbledash/pebbledash/storage/auth"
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
	src := snapshot.Source{View: view}
	if err := bk.addClusterData(&src); err != nil {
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
func (bk *backups) addClusterData(src *snapshot.Source) error {
	version, rows, err := src.View.Records(auth.Table)
	if err != nil {
		return err
	}
	users, err := auth.Load(version, rows)
	if err != nil {
		return err
	}
	if src.Tables, err = users.Buckets(); err != nil {
		return err
	}
	_, alarms, err := src.View.Records(alarm.Table)
	if err != nil {
		return err
	}
	maps.Copy(src.Tables, alarm.Buckets(alarms))
	row, err := src.View.ConfState()
	if err != nil {
		return err
	}
	conf := &raftpb.ConfState{}
	if err := proto.Unmarshal(row, conf); err != nil {
		return fmt.Errorf("member: cannot decode the stored raft configuration: %w", err)
	}
	src.Voters, src.Learners = conf.Voters, conf.Learners
	var bad error
	err = src.View.Members(func(id uint64, row []byte) {
		if len(row) == 0 {
			src.Removed = append(src.Removed, id)
			return
		}
		var i Info
		bad = errors.Join(bad, json.Unmarshal(row, &i))
		src.Members = append(src.Members, snapshot.Member{
			ID: id, PeerURLs: i.PeerURLs, IsLearner: slices.Contains(conf.Learners, id),
			Name: i.Name, ClientURLs: i.ClientURLs,
		})
	})
	slices.SortFunc(src.Members, func(a, b snapshot.Member) int { return cmp.Compare(a.ID, b.ID) })
	return errors.Join(err, bad)
}
