package migrate

import (
	"context"
	"errors"
	"time"

	"github.com/pebbledash/pebbledash/gateway/migrationpb"
	"github.com/pebbledash/pebbledash/storage/snapshot"
)

// A host is the program in which a migration runs: a command, or a [Mirror].
type host interface {
	// admit returns an error if the migration must not begin or resume. st is the destination's status.
	admit(ctx context.Context, m *migration, st *migrationpb.StatusResponse) error
	// checkRoom returns an error if the disk cannot take that many more bytes.
	checkRoom(bytes uint64) error
	// beginReplay is called before a snapshot changes the destination. isSeamless is set if each of its revisions will be
	// one that the source has had.
	beginReplay(ctx context.Context, m *migration, file *snapshot.File, isSeamless bool) error
	// beginFollowing is called when the destination is complete, and the source continues it.
	beginFollowing(ctx context.Context) error
	// sawHead tells that the source had no later revision at the given time.
	sawHead(at time.Time, revision int64)
	// sawSettings is called after each check of the source's users and alarms, beside the other methods.
	sawSettings(ctx context.Context, m *migration, now settings)
}

// command is the host of [Run] and [Finish].
type command struct{}

func (command) admit(_ context.Context, m *migration, st *migrationpb.StatusResponse) error {
	if st.GetHeader().GetClusterId() == m.source.ClusterId {
		return errors.New("the source and the destination have the same cluster ID; if they are different clusters, " +
			"create the destination with another --initial-cluster-token")
	}
	return nil
}

func (command) checkRoom(uint64) error { return nil }

func (command) beginReplay(ctx context.Context, m *migration, file *snapshot.File, _ bool) error {
	return m.checkRoutes(ctx, file)
}

func (command) beginFollowing(context.Context) error { return nil }

func (command) sawHead(time.Time, int64) {}

func (command) sawSettings(context.Context, *migration, settings) {}
