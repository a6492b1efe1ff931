package backupclient

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/gateway/backuppb"
	"github.com/pebbledash/pebbledash/gateway/dial"
	"github.com/pebbledash/pebbledash/storage/backup"
)

// LastBackup returns the last backup of the cluster's own line. If there is no such line, it returns the newest backup.
func LastBackup(ctx context.Context, cfg dial.Config, r *backup.Repository, c *backup.Catalog) (own *backup.Manifest, err error) {
	if len(c.Backups) == 0 {
		return nil, fmt.Errorf("repository %s has no backups that can be read", r)
	}
	newest := c.Backups[len(c.Backups)-1]
	if len(c.Lines) == 1 {
		return newest, nil
	}
	conn, err := dial.First(ctx, cfg, func(ctx context.Context, conn *grpc.ClientConn) (err error) {
		ctx, cancel := context.WithTimeout(ctx, beginTimeout)
		defer cancel()
		own, err = findLine(ctx, backuppb.NewBackupClient(conn), r, c)
		return err
	})
	if err != nil {
		return nil, err
	}
	return cmp.Or(own, newest), conn.Close()
}

// findLine returns the last backup of the line that a member's cluster continues, or nil. The newest line of the catalog
// may belong to another cluster, such as a restored copy.
func findLine(ctx context.Context, client backuppb.BackupClient, r *backup.Repository, c *backup.Catalog) (*backup.Manifest, error) {
	// A backup without a quorum begins a line although the cluster continues an older one. So try such lines last.
	for _, unconfirmed := range []bool{false, true} {
		for _, l := range slices.Backward(c.Lines) {
			if m := l.Backups[len(l.Backups)-1]; m.Line != "" && m.Unconfirmed == unconfirmed {
				if _, err := confirmLine(ctx, client, r, m); !isDiverged(err) {
					return m, err
				}
			}
		}
	}
	return nil, nil
}

// confirmLine asks a member to confirm that its cluster continues the backup m and the segments after it. It returns the
// Mark at their end.
func confirmLine(ctx context.Context, client backuppb.BackupClient, r *backup.Repository, m *backup.Manifest) (backup.Mark, error) {
	tip, _, err := r.Tip(ctx, m.Line, m) // A new backup does not need the damaged segments.
	if err != nil {
		return tip, repositoryError{err}
	}
	return tip, checkMark(ctx, client, tip)
}

// repositoryError is a failure of the repository, as opposed to one of a member.
type repositoryError struct{ error }

func (e repositoryError) Unwrap() error { return e.error }

// choosePrevious makes the new backup build on the last backup of the member's own line, if there is one. It sets c.tip.
func (c *creator) choosePrevious(ctx context.Context, client backuppb.BackupClient) (err error) {
	p := c.to.Previous
	if p == nil {
		return nil
	}
	if p.Line != "" {
		if c.tip, err = confirmLine(ctx, client, c.to.Repository, p); !isDiverged(err) && (err != nil || !p.Unconfirmed) {
			return err
		}
	}
	catalog, err := c.to.Catalog(ctx)
	if err != nil {
		return repositoryError{err}
	}
	if p, err = findLine(ctx, client, c.to.Repository, catalog); err != nil {
		return err
	} else if p == nil {
		return errNoLine
	}
	if err := c.to.SetPrevious(ctx, p); err != nil {
		return repositoryError{err}
	}
	c.tip, err = confirmLine(ctx, client, c.to.Repository, p)
	return err
}

// errNoLine has the code that isDiverged looks for.
var errNoLine = status.Error(codes.Aborted, "the cluster's data continues none of the repository's backups")

// chooseLine returns the name of the line (unbroken sequence of revisions) for the full backup m. Normally m joins the
// previous backup's line. But the cluster may have diverged from that line, for example through a restore, so
// chooseLine asks the member. If the cluster has diverged, m starts a new line.
//
// If the member gives no clear answer, "backup create" starts a new line and sets m.Unconfirmed. For "backup follow",
// chooseLine returns the error instead.
func (c *creator) chooseLine(ctx context.Context, client backuppb.BackupClient, m *backup.Manifest) (string, error) {
	// Derive the names of backup lines deterministically, so that concurrent backups choose the same name.
	seed := m.ClusterID
	if p := c.to.Previous; p != nil {
		seed += p.ID
		if p.Line != "" {
			err := checkMark(ctx, client, c.tip)
			if err == nil || c.isFatal(err) {
				return p.Line, err
			}
			m.Unconfirmed = m.Unconfirmed || !isDiverged(err)
		}
	}
	for line := backup.LineName(seed); ; line = backup.LineName(line) {
		// A failed backup may have left a line with this name in the repository. Reuse that line only if the member
		// confirms that the line's revisions are part of the cluster's past.
		tip, _, err := c.to.Tip(ctx, line, nil)
		if err != nil || tip.Revision == 0 {
			return line, err
		}
		if err := checkMark(ctx, client, tip); err == nil || c.isFatal(err) {
			return line, err
		}
	}
}
