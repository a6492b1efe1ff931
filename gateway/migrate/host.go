package migrate

import (
	"context"
	"errors"
	"fmt"
	"slices"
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

var errSameCluster = errors.New("the source and the destination have the same cluster ID; if they are different clusters, " +
	"create the destination with another --initial-cluster-token")

func (command) admit(ctx context.Context, m *migration, st *migrationpb.StatusResponse) error {
	if st.GetHeader().GetClusterId() == m.source.ClusterId {
		return errSameCluster
	}
	switch err := m.checkOverrides(ctx, st); {
	case err != nil || st.On:
		return err
	case st.Users.GetOutdated():
		return errors.New("the destination has the keys and users of an aborted migration; empty it, and start over")
	}
	return m.checkDestinationClosed(ctx, m.cfg.From.only(m.url))
}

// checkDestinationClosed returns an error if the source demands a certificate, and other machines can connect to the
// destination without one.
func (m *migration) checkDestinationClosed(ctx context.Context, source Endpoint) error {
	if m.cfg.AllowsOpenDestination || admitsWithoutCert(ctx, source) {
		return nil
	}
	urls, err := m.dst.clientURLs(ctx)
	if err != nil {
		return fmt.Errorf("destination: %w", err)
	}
	for _, url := range slices.Concat(m.cfg.To.URLs, urls) {
		if u, err := parseURL(url); err == nil && !isLocal(u.Hostname()) && (u.Scheme == "http" || admitsWithoutCert(ctx, m.cfg.To.only(url))) {
			return fmt.Errorf("the source demands a certificate, but anybody could connect to its copy at %s; "+
				"start the destination with https and --trusted-ca-file, or set --allow-open-destination", url)
		}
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
