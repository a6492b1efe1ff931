package migrate

import (
	"context"
	"crypto/rand"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

const (
	// After a download the next one waits downloadPauseFactor times as long as it took.
	downloadPauseFactor = 5
	maxDownloadPause    = 30 * time.Minute
)

// A session holds what the attempts of one process share.
type session struct {
	host
	// replayRate limits the bytes a second at which a snapshot is replayed. 0 means no limit.
	replayRate int64
	// batchInterval is the least time between two batches. Each costs syncs, often of the source's disk.
	batchInterval time.Duration
	// isUrgent is set while the source's clients are stopped. Downloads then need no pauses.
	isUrgent bool
	// moverID names this process in the owner keys of the resources that it copies.
	moverID string
	// claimed holds the prefixes of those resources.
	claimed map[string]bool
	// hasCheckedOverrides is set once [migration.checkOverrides] has accepted the other clusters.
	hasCheckedOverrides bool
	// isForced is the parameter force of [Finish].
	isForced bool
	// pollWanted asks for an early poll of the source. Its capacity is 1.
	pollWanted chan struct{}

	// needsSnapshot is set from an error that calls for a snapshot until one is copied.
	needsSnapshot atomic.Bool
	// needsAllTTLs makes the next check of the leases ask for the TTL of each.
	needsAllTTLs atomic.Bool
	// received is the revision of the last change that the running attempt has received, or 0.
	received atomic.Int64
	// snapshots counts the requested snapshots.
	snapshots atomic.Int64

	// downloading is a semaphore for one download of a snapshot. It guards nextDownload.
	downloading chan struct{}
	// nextDownload is the earliest start of the next download.
	nextDownload time.Time

	// mu guards marks. No other lock is taken while it is held.
	mu    sync.Mutex
	marks sourceMarks
}

// sourceMarks holds figures of an etcd from when the destination last followed it. Unknown ones are 0. Its JSON form is
// part of the file format.
type sourceMarks struct {
	// UsedBytes is the size of its data. Its growth tells how many bytes the destination has missed.
	UsedBytes int64 `json:"usedBytes,omitempty"`
	// RaftIndex falls only if it is restored.
	RaftIndex uint64 `json:"raftIndex,omitempty"`
}

func newSession(h host) *session {
	return &session{
		host: h, moverID: rand.Text(), claimed: map[string]bool{}, pollWanted: make(chan struct{}, 1), downloading: make(chan struct{}, 1),
	}
}

func (s *session) currentMarks() sourceMarks {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.marks
}

func (s *session) changeMarks(change func(*sourceMarks)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	change(&s.marks)
}

// beginDownload waits until the source may be asked for a snapshot. The caller must call end afterwards.
func (s *session) beginDownload(ctx context.Context, c clock.Clock) (end func(), err error) {
	select {
	case s.downloading <- struct{}{}:
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	if err := clock.Sleep(ctx, c, s.nextDownload.Sub(c.Now())); err != nil {
		<-s.downloading
		return nil, err
	}
	s.snapshots.Add(1)
	began := c.Now()
	return func() {
		if !s.isUrgent {
			s.nextDownload = c.Now().Add(min(downloadPauseFactor*c.Since(began), maxDownloadPause))
		}
		<-s.downloading
	}, nil
}
