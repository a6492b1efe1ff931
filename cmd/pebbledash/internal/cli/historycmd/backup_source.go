package historycmd

import (
	"bytes"
	"context"
	"errors"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/display"
	"github.com/pebbledash/pebbledash/gateway/historyclient"
	"github.com/pebbledash/pebbledash/gateway/historypb"
)

// backupSource is a history that begins with a moment of the backups. It goes on with a second such moment, or else with
// what a member still knows. The versions in between are missing.
type backupSource struct {
	start *restoredState
	// end is nil unless the period ends at a later moment of the backups.
	end *restoredState
	// member is nil unless the period ends now. It does not decrypt.
	member *historyReader
	// gaps holds the keys that were read so far, and may lack versions right after their first.
	gaps map[string]bool
}

func revisionMoment(revision int64) *historypb.Moment {
	return &historypb.Moment{At: &historypb.Moment_Revision{Revision: revision}}
}

// hasGap reports whether versions may be missing after the first version of a key that has been read.
func (s *backupSource) hasGap(key string) bool { return s.gaps[key] }

// versions is [historyReader.versionsOf] for the reader hr.
func (s *backupSource) versions(hr *historyReader, t target, fn func(*historypb.Version) error) error {
	from := s.start.plan.Revision
	if (s.end == nil && s.member == nil) || hr.to.GetRevision() == from {
		hr.pinRevisions(&historypb.Head{From: from, To: from})
		if hr.onlyChanged {
			return nil
		}
		return s.start.versions(hr.ctx, t, fn)
	}
	keys, err := s.start.keys(hr.ctx, t)
	if err != nil {
		return err
	}
	j := &joiner{source: s, keys: keys, onlyChanged: hr.onlyChanged, emit: fn}
	begin := func(h *historypb.Head) {
		j.resumedAt = max(h.From, from+1)
		hr.pinRevisions(&historypb.Head{From: from, To: h.To})
	}
	add := func(v *historypb.Version) error { return j.add(hr.ctx, v) }
	if s.end != nil {
		begin(&historypb.Head{From: s.end.plan.Revision, To: s.end.plan.Revision})
		err = s.end.versions(hr.ctx, t, add)
	} else {
		err = s.readMember(t, hr.to, begin, add)
	}
	if err != nil {
		return err
	}
	return j.finishKeys(hr.ctx, nil)
}

// readMember reads all of t's keys from the member, as far back towards s.start as its history is complete.
func (s *backupSource) readMember(t target, to *historypb.Moment, begin func(*historypb.Head), fn func(*historypb.Version) error) error {
	// Before its beginning a history may lack deletions. Only an answer tells where it begins for these keys.
	errTooEarly := errors.New("the history begins later")
	for from := s.start.plan.Revision; ; {
		reader := *s.member
		reader.from = revisionMoment(from)
		reader.to = to
		reader.onHead = func(h *historypb.Head) error {
			if h.From < h.Since {
				from = h.Since
				return errTooEarly
			}
			begin(h)
			// The backups tell the start, so a gap matters only at the end.
			end := &historypb.Head{From: h.To, To: h.To, Revision: h.Revision, Gaps: h.Gaps}
			return historyclient.Period{Head: end, FormatTime: display.FormatTime}.CheckEnds()
		}
		_, err := reader.versionsOf(t, fn)
		s.member.warnOfLag = reader.warnOfLag
		if !errors.Is(err, errTooEarly) {
			return err
		}
	}
}

// A joiner puts each key's version from the start of a [backupSource] before the key's later versions.
type joiner struct {
	source *backupSource
	// keys holds the keys of the start that the later versions have not reached yet, in order.
	keys []string
	// onlyChanged leaves out the keys that have not changed since the start.
	onlyChanged bool
	// resumedAt is the revision that stands for the changes between the start and the later versions.
	resumedAt int64
	emit      func(*historypb.Version) error

	// key is the key whose later versions are being added.
	key []byte
	// unchanged is that key's version at the start, as long as no change has followed it.
	unchanged *historypb.Version
}

// add takes one of the later versions.
//
// REQUIRES: they come in order, and include every key that exists at their end.
func (j *joiner) add(ctx context.Context, v *historypb.Version) error {
	if bytes.Equal(v.Key, j.key) {
		if err := j.emitUnchanged(); err != nil {
			return err
		}
		return j.emit(v)
	}
	if v.Deleted {
		return nil // Nothing tells what was deleted. A key of the start gets its deletion from finishKeys.
	}
	if err := j.finishKeys(ctx, v.Key); err != nil {
		return err
	}
	j.key = v.Key
	start := j.source.start.plan.Revision
	if len(j.keys) == 0 || j.keys[0] != string(v.Key) {
		v.CreateRevision = max(v.CreateRevision, start+1)
	} else {
		old, err := j.takeOld(ctx)
		if err != nil {
			return err
		}
		if old.Revision == v.Revision && bytes.Equal(old.Value, v.Value) {
			j.unchanged = old
			return nil
		}
		if err := j.emitBeforeGap(old); err != nil {
			return err
		}
	}
	if v.Revision <= start {
		// A restore or a promotion has lost the writes that led to the start, and so has brought this version back.
		v.Revision = j.resumedAt
		v.Time = 0
	}
	return j.emit(v)
}

// finishKeys ends the current key. It reports the keys of the start before next as deleted, or all of them if next is nil.
func (j *joiner) finishKeys(ctx context.Context, next []byte) error {
	if j.onlyChanged {
		j.unchanged = nil
	}
	if err := j.emitUnchanged(); err != nil {
		return err
	}
	for len(j.keys) > 0 && (next == nil || j.keys[0] < string(next)) {
		old, err := j.takeOld(ctx)
		if err == nil {
			err = j.emitBeforeGap(old)
		}
		if err == nil {
			err = j.emit(&historypb.Version{Key: old.Key, Revision: j.resumedAt, Deleted: true})
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// takeOld removes the first of j.keys, and returns its version at the start.
func (j *joiner) takeOld(ctx context.Context) (*historypb.Version, error) {
	key := j.keys[0]
	j.keys = j.keys[1:]
	return j.source.start.get(ctx, key)
}

func (j *joiner) emitUnchanged() error {
	old := j.unchanged
	if old == nil {
		return nil
	}
	j.unchanged = nil
	return j.emit(old)
}

func (j *joiner) emitBeforeGap(old *historypb.Version) error {
	err := j.emit(old)
	if err == nil {
		j.source.gaps[string(old.Key)] = true
	}
	return err
}
