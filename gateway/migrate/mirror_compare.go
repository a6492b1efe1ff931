package migrate

import (
	"context"
	"errors"
	"fmt"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/gateway/migrationpb"
	"github.com/pebbledash/pebbledash/pkg/clock"
)

// maxCompareTries limits the tries of one comparison. A try fails if the mirror has yet to hear of a compaction or a lease.
const maxCompareTries = 4

// A comparison holds the results of HashKV at one revision. Its zero value means that there was none.
type comparison struct {
	Time       time.Time `json:"time"`
	Revision   int64     `json:"revision"`
	Hash       uint32    `json:"hash"`
	SourceHash uint32    `json:"sourceHash"`
}

func (c comparison) differs() bool { return c.Hash != c.SourceHash }

func (c comparison) proto() *migrationpb.Comparison {
	if c.Revision == 0 {
		return nil
	}
	return &migrationpb.Comparison{TimeUnixMs: c.Time.UnixMilli(), Revision: c.Revision, Hash: c.Hash, SourceHash: c.SourceHash}
}

// Compare compares the hashes of the mirror and its source. Each side reads all its data once.
func (s *Mirror) Compare(ctx context.Context) (*migrationpb.Comparison, error) {
	select {
	case s.comparing <- struct{}{}:
		defer func() { <-s.comparing }()
	case <-ctx.Done():
		return nil, status.FromContextError(ctx.Err()).Err()
	}
	if st := s.Summary(); s.currentPosition().phase != CatchUp || s.IsPromoted() {
		return nil, status.Errorf(codes.FailedPrecondition, "pebbledash: cannot compare, because the mirror does not follow its source (%s)",
			StateName(st.State))
	}
	c, err := s.compareOnce(ctx)
	for n := 1; n < maxCompareTries && (errors.Is(err, errCompactedDuringCompare) || errors.Is(err, errOtherTTL)); n++ {
		if err = clock.Sleep(ctx, s.cfg.Clock, settingsInterval); err == nil {
			c, err = s.compareOnce(ctx)
		}
	}
	if err != nil {
		return nil, status.Errorf(codes.Aborted, "pebbledash: cannot compare: %s", plainText(err))
	}
	if err := s.dir.update(func(n *mirrorNotes) { n.Comparison = c }); err != nil {
		return nil, status.Errorf(codes.Aborted, "pebbledash: cannot save the result of the comparison: %v", err)
	}
	if c.differs() {
		s.cfg.Logger.Error("the mirror differs from its source", "revision", c.Revision, "hash", c.Hash, "source_hash", c.SourceHash)
	} else {
		s.cfg.Logger.Info("the mirror equals its source", "revision", c.Revision, "hash", c.Hash)
	}
	return c.proto(), nil
}

func (s *Mirror) compareOnce(ctx context.Context) (comparison, error) {
	// Read the mirror's revision first. The source's member has reached it once openSource has returned.
	st, err := Status(ctx, s.to)
	if err != nil {
		return comparison{}, err
	}
	cfg := s.config(s.currentPosition().url)
	cfg.Report = func(Progress) {} // The mirror goes on following while a comparison fetches a snapshot.
	m, ctx, err := openSource(ctx, cfg, 0)
	if err != nil {
		return comparison{}, err
	}
	defer m.close()
	if m.source.ClusterId != st.GetSource().GetClusterId() || !isComplete(st) {
		return comparison{}, errOtherSource
	}
	if err := m.connectDestination(ctx, 0); err != nil {
		return comparison{}, err
	}
	// A busy source always has leases that the mirror has yet to hear of.
	if _, err := m.compareLeases(ctx, true); err != nil {
		s.session.needsAllTTLs.Store(true)
		return comparison{}, err
	}
	compacted, err := m.src.compacted(ctx, st.CompactRevision)
	if err != nil {
		return comparison{}, fmt.Errorf("source: %w", err)
	}
	if compacted > st.CompactRevision {
		return comparison{}, errCompactedDuringCompare
	}
	revision := st.GetHeader().GetRevision()
	got, want, err := m.hashBoth(ctx, revision, st.CompactRevision)
	return comparison{Time: s.cfg.Clock.Now(), Revision: revision, Hash: got.GetHash(), SourceHash: want.GetHash()}, err
}

// compareRegularly compares at the configured interval, until ctx ends.
func (s *Mirror) compareRegularly(ctx context.Context) {
	// failedAt is when the last comparison has failed. The next one waits too, because the source may have done its part.
	var failedAt time.Time
	for clock.Sleep(ctx, s.cfg.Clock, pollInterval) == nil {
		c := s.cfg.Clock
		// A time in the future means that the clock was wrong.
		isDue := c.Since(s.dir.notes().Comparison.Time).Abs() >= s.cfg.CompareEvery && c.Since(failedAt) >= min(s.cfg.CompareEvery, time.Hour)
		if !isDue || s.currentPosition().firstInStepAt.IsZero() {
			continue
		}
		if _, err := s.Compare(ctx); err != nil && ctx.Err() == nil {
			failedAt = c.Now()
			s.failures.Add(1)
			s.logOnce("cannot compare the mirror with its source", err)
		}
	}
}
