package backupclient

import (
	"context"
	"errors"
	"slices"
	"time"

	"google.golang.org/grpc"

	"github.com/pebbledash/pebbledash/gateway/backuppb"
	"github.com/pebbledash/pebbledash/gateway/dial"
	"github.com/pebbledash/pebbledash/storage/backup"
)

const (
	// idleInterval is how often an empty segment is stored while nothing changes, to show that the repository is up to
	// date.
	idleInterval = 10 * time.Second
	// headTimeout is how long a member may take to begin sending changes.
	headTimeout = 10 * time.Second
	// lastSegmentTimeout is the timeout for each attempt to store the final segment at shutdown.
	lastSegmentTimeout = 5 * time.Second
	// lastSegmentAttempts limits the attempts to store the final segment at shutdown. One unresponsive member can use
	// up two attempts: one on the existing connection, and one after reconnecting.
	lastSegmentAttempts = 3
	// logInterval is the minimum time between two log lines about failures to fetch or store a [backup.Segment].
	logInterval = time.Minute
	// stepsPerCheck is how often, in ticks, the segmenter checks that its segments still have a base backup.
	stepsPerCheck = 30
)

// A segmenter is the part of "backup follow" that stores the cluster's newest changes every few seconds.
type segmenter struct {
	*Follower
	repository *backup.Repository

	// conn is the connection to a member, or nil after a failure.
	conn *grpc.ClientConn
	// firstEndpoint selects the endpoint to try first. It grows without bound, so use it modulo the number of
	// endpoints.
	firstEndpoint int
	// last is the header of the last stored [backup.Segment].
	last backup.ChangesHead
	// lag is that of the last change set, stored or not.
	lag backup.Lag
	// storedAt is when the last [backup.Segment] was stored.
	storedAt time.Time
	// loggedAt is when a failure was last logged. It is zero as long as changes are stored successfully.
	loggedAt time.Time
}

func (s *segmenter) run(ctx context.Context) {
	defer s.disconnect()
	ticker := s.cfg.Clock.NewTicker(s.cfg.Interval)
	defer ticker.Stop()
	for n := 1; ; n++ {
		if err := s.step(ctx); err != nil && ctx.Err() == nil {
			s.reportFailureThrottled(ctx, err)
		}
		if n%stepsPerCheck == 0 {
			if err := s.checkLine(ctx); err != nil {
				s.reportFailure(ctx, taskSegment, err)
			}
		}
		select {
		case <-ticker.C():
		case <-ctx.Done():
			s.storeLast(ctx)
			return
		}
	}
}

// storeLast stores the cluster's last changes before a shutdown, even if ctx has ended.
func (s *segmenter) storeLast(ctx context.Context) {
	var err error
	var timedOut bool
	for range lastSegmentAttempts {
		last, cancel := context.WithTimeout(context.WithoutCancel(ctx), lastSegmentTimeout)
		err = s.step(last)
		timedOut = last.Err() != nil
		cancel()
		if err == nil {
			return
		}
	}
	if timedOut {
		s.cfg.Logger.Warn("could not store the last changes before shutdown: timed out", "limit", lastSegmentTimeout)
	} else {
		s.cfg.Logger.Warn("could not store the last changes before shutdown", "error", err)
	}
}

// step copies the cluster's newest changes to the repository, and advances s.next. After an error, the next call starts
// from the same position.
func (s *segmenter) step(ctx context.Context) error {
	s.mu.Lock()
	from := s.next
	end := s.end
	s.mu.Unlock()
	if from == nil {
		return nil
	}
	began := s.cfg.Clock.Now()
	to, err := s.add(ctx, from, end)
	if err != nil && !isDiverged(err) && !isCompacted(err) {
		return err
	}
	if !s.loggedAt.IsZero() && err == nil {
		s.loggedAt = time.Time{}
		s.cfg.Logger.Info("resumed storing changes in the backup repository", "revision", to.Revision)
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case s.next != from:
		// A new backup moved s.next while this segment was being stored. Keep the position that the backup has set.
	case err == nil:
		s.extendLocked(backup.Point{Revision: s.last.To.Revision, Time: s.last.Time})
		s.next = (&position{from.line, to})
		if s.restorable {
			s.markCaughtUpLocked(began, s.lag)
			s.metrics.revision.Set(float64(to.Revision))
		}
	default:
		s.startOverLocked()
		if isDiverged(err) {
			s.cfg.Logger.Warn("the cluster was restored or replaced; starting over with a full backup", "line", from.line, "revision", from.mark.Revision)
		} else {
			s.cfg.Logger.Warn("the cluster compacted some changes before they were backed up; taking a new backup to "+
				"continue after the gap", "line", from.line, "revision", from.mark.Revision)
		}
	}
	return nil
}

// startOverLocked stops storing segments, and asks for a new backup.
func (s *segmenter) startOverLocked() {
	s.next = nil
	s.restorable = false
	s.metrics.gaps.Inc()
	s.requestBackup()
}

// checkLine checks that the repository has a base backup for the segments being written, because segments cannot be
// restored without one. Another process may have pruned the backups. If no suitable backup is left, checkLine requests
// a new one.
func (s *segmenter) checkLine(ctx context.Context) error {
	s.mu.Lock()
	from := s.next
	baseID := s.baseID
	restorable := s.restorable
	s.mu.Unlock()
	if !restorable {
		return nil
	}
	if ids, err := s.repository.IDs(ctx); err != nil || slices.Contains(ids, baseID) {
		return err
	}
	c, err := s.repository.Catalog(ctx)
	if err != nil {
		return err
	}
	backupIndex := slices.IndexFunc(c.Backups, func(m *backup.Manifest) bool { return m.Line == from.line })

	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case s.next != from || s.baseID != baseID:
		// Do nothing: a concurrent backup has changed s.next or s.baseID while s.mu was unlocked.
	case backupIndex >= 0:
		s.baseID = c.Backups[backupIndex].ID
	default:
		s.startOverLocked()
		s.cfg.Logger.Warn("the base backup is missing from the repository; taking a new backup", "line", from.line)
	}
	return nil
}

func (s *segmenter) reportFailureThrottled(ctx context.Context, err error) {
	if s.loggedAt.IsZero() || s.cfg.Clock.Since(s.loggedAt) >= logInterval {
		s.loggedAt = s.cfg.Clock.Now()
		s.reportFailure(ctx, taskSegment, err)
	} else {
		s.metrics.failures.WithLabelValues(taskSegment).Inc()
	}
}

var errNoHead = errors.New("timed out waiting for the member to send changes")

// add stores all changes since the given position as one segment, and returns where the segment ends.
func (s *segmenter) add(ctx context.Context, from *position, previous backup.Point) (backup.Mark, error) {
	if err := s.connect(ctx); err != nil {
		return backup.Mark{}, err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	changes, err := dial.Within(headTimeout, errNoHead, func() (*changeStream, error) {
		return openChanges(ctx, backuppb.NewBackupClient(s.conn), from.mark, false, s.rehearsal())
	}, cancel)
	if err != nil {
		s.tryNextEndpoint()
		return backup.Mark{}, err
	}
	defer changes.close()
	// Advance the new segment's timestamp if necessary, so that it sorts after the previous backup or segment.
	head := changes.head.OrderedAfter(previous)
	// Skip this segment if nothing has changed and the last segment is recent. TablesSum detects changes to users,
	// roles and alarms. A mirror that is cut off has no later time to show.
	s.lag = head.Lag
	isRecent := s.cfg.Clock.Since(s.storedAt) < idleInterval || (head.Lag.Behind > 0 && !changes.head.Time.After(s.last.Time))
	if head.To == head.After && head.To == s.last.To && head.TablesSum == s.last.TablesSum && isRecent {
		return head.To, nil
	}
	size, err := s.repository.AddSegment(ctx, from.line, head, changes)
	if changes.hasFailed || errors.Is(ctx.Err(), context.DeadlineExceeded) {
		s.tryNextEndpoint()
	}
	if err != nil {
		return backup.Mark{}, err
	}
	s.last = head
	s.storedAt = s.cfg.Clock.Now()
	s.metrics.recordAdded(kindSegment, size)
	return head.To, nil
}

func (s *segmenter) connect(ctx context.Context) error {
	if s.conn != nil {
		return nil
	}
	cfg, err := s.dialConfig(s.firstEndpoint)
	if err != nil {
		return err
	}
	s.conn, err = dial.First(ctx, cfg, func(context.Context, *grpc.ClientConn) error { return nil })
	if err != nil {
		s.firstEndpoint++
	}
	return err
}

// tryNextEndpoint closes the connection, and makes the next connection attempt start at the next endpoint.
func (s *segmenter) tryNextEndpoint() {
	s.disconnect()
	s.firstEndpoint++
}

func (s *segmenter) disconnect() {
	if s.conn != nil {
		_ = s.conn.Close()
		s.conn = nil
	}
}
