package migrate

import (
	"context"
	"fmt"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/pebbledash/pebbledash/pkg/bytesize"
	"github.com/pebbledash/pebbledash/storage/engine"
)

// This file keeps a mirror from harming its source, with which it may share a machine and a disk.

const (
	// A mirror leaves a twentieth of its disk free, or reservedBytes if that is less.
	reservedBytes = 512 << 20
	reservedShare = 20
	// paceBytes is the amount of data after which a pacer checks the rate and the disk.
	paceBytes = 1 << 20
	// After a download the next one waits downloadPauseFactor times as long as it took.
	downloadPauseFactor = 5
	maxDownloadPause    = 30 * time.Minute
)

// checkRoom returns an error if the given bytes would take the disk's reserve.
func (s *Mirror) checkRoom(bytes uint64) error {
	left, total, isKnown, err := engine.SpaceLeft(engine.OSFS(), s.cfg.DataDir)
	if reserve := min(total/reservedShare, reservedBytes); err == nil && isKnown && left < reserve+bytes {
		return fmt.Errorf("the mirror needs %s free on the disk of %s; enlarge it, or delete earlier copies",
			bytesize.Etcd(int64(reserve+bytes)), s.cfg.DataDir)
	}
	return nil
}

// checkRoomForSnapshot spares the source a snapshot that the disk has no room for. s may be nil.
func (s *Mirror) checkRoomForSnapshot(ctx context.Context, src *cluster) error {
	if s == nil {
		return nil
	}
	st, err := src.maintenance.Status(ctx, &pb.StatusRequest{})
	if err != nil {
		return fmt.Errorf("source: %w", err)
	}
	return s.checkRoom(uint64(max(st.DbSize, 0)))
}

// beginDownload waits until the source may be asked for a snapshot. The caller must call end afterwards. s may be nil.
func (s *Mirror) beginDownload(ctx context.Context) (end func(), err error) {
	if s == nil {
		return func() {}, nil
	}
	select {
	case s.downloading <- struct{}{}:
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	c := s.cfg.Clock
	if err := sleep(ctx, c, s.nextDownload.Sub(c.Now())); err != nil {
		<-s.downloading
		return nil, err
	}
	s.snapshots.Add(1)
	began := c.Now()
	return func() {
		s.nextDownload = c.Now().Add(min(downloadPauseFactor*c.Since(began), maxDownloadPause))
		<-s.downloading
	}, nil
}

// A pacer meters data that the mirror is about to write. A nil pacer permits everything.
type pacer struct {
	mirror *Mirror
	// rate is in bytes a second, or 0.
	rate int64
	// unchecked is the amount of data since checkedAt.
	unchecked int64
	checkedAt time.Time
}

// newPacer returns a pacer for a snapshot, or else for the watch, whose rate has no limit. s may be nil.
func (s *Mirror) newPacer(isSnapshot bool) *pacer {
	if s == nil {
		return nil
	}
	p := &pacer{mirror: s, checkedAt: s.cfg.Clock.Now()}
	if isSnapshot {
		p.rate = s.cfg.SnapshotRate
	}
	return p
}

// add waits until the bytes may be written. It fails if the disk lacks room for them, and for those that will follow.
func (p *pacer) add(ctx context.Context, bytes int, followingBytes uint64) error {
	if p == nil {
		return nil
	}
	if p.unchecked += int64(bytes); p.unchecked < paceBytes {
		return nil
	}
	c := p.mirror.cfg.Clock
	if p.rate > 0 {
		due := time.Duration(float64(p.unchecked) / float64(p.rate) * float64(time.Second))
		if err := sleep(ctx, c, due-c.Since(p.checkedAt)); err != nil {
			return err
		}
	}
	p.unchecked = 0
	p.checkedAt = c.Now()
	return p.mirror.checkRoom(followingBytes)
}
