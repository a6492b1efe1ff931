package backup

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"path"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"
)

// Segment is a file of changes that "backup follow" has stored between backups. It holds every change in its revision
// range, without gaps.
type Segment struct {
	Line string
	// The segment covers the revisions in (After, To]. Time is when the member produced the segment.
	After, To int64
	Time      time.Time
	// Size is the size of the stored object.
	Size int64

	// increment is set if a [Plan] uses an increment in place of segments (detour.go).
	increment *File
}

func (s Segment) point() Point { return Point{s.To, s.Time} }

// segmentLayout is the layout of a segment's file name. It is part of the file format.
const segmentLayout = "%019d-%d-%d"

func (s Segment) object() string {
	if s.increment != nil {
		return s.increment.object()
	}
	return path.Join(changesName, s.Line, fmt.Sprintf(segmentLayout, s.To, s.Time.UnixMilli(), s.After))
}

func parseSegment(name string, size int64) (s Segment, ok bool) {
	var ms int64
	_, err := fmt.Sscanf(path.Base(name), segmentLayout, &s.To, &ms, &s.After)
	s.Line = path.Base(path.Dir(name))
	s.Time = time.UnixMilli(ms).UTC()
	s.Size = size
	return s, err == nil && isLine(s.Line) && s.After <= s.To && s.object() == name
}

// lineLength is the number of hexadecimal digits that [LineName] returns.
const lineLength = 12

// LineName hashes seed into a name for a [Line].
func LineName(seed string) string {
	sum := sha256.Sum256([]byte(seed))
	return hex.EncodeToString(sum[:lineLength/2])
}

func isLine(name string) bool {
	return len(name) == lineLength && strings.Trim(name, "0123456789abcdef") == ""
}

// Segments lists the segments of the named [Line], or of all lines if the name is empty. The result is sorted by end
// revision, and then by time.
func (r *Repository) Segments(ctx context.Context, line string) (all []Segment, err error) {
	err = r.store.List(ctx, path.Join(changesName, line), func(name string, size int64) error {
		if s, ok := parseSegment(name, size); ok {
			all = append(all, s)
		}
		return nil
	})
	if err != nil {
		return nil, r.readError(err)
	}
	slices.SortFunc(all, func(a, b Segment) int {
		return cmp.Or(cmp.Compare(a.To, b.To), a.Time.Compare(b.Time), cmp.Compare(a.After, b.After))
	})
	return all, nil
}

// Tip returns the [Mark] of the newest backed-up revision, or the zero Mark if there is none. The revision comes from
// the given backup, or from an undamaged segment of the named [Line]. The backup may be nil.
//
// Tip reads the segments that follow the backup, newest first, until one is intact. For each damaged segment on the
// way, it returns an error that names the file.
func (r *Repository) Tip(ctx context.Context, line string, m *Manifest) (tip Mark, damage []error, err error) {
	if m != nil {
		tip = m.Mark
	}
	segments, err := r.Segments(ctx, line)
	for _, s := range slices.Backward(segments) {
		// Stop at the first segment that sorts before m. If a segment ends at m's revision, the timestamps decide the
		// order, as they do in a restore.
		if m != nil && m.Point().Compare(s.point()) > 0 {
			break
		}
		end, err := r.endOf(ctx, s)
		if err == nil && s.To > tip.Revision {
			tip = end
		}
		if !isDamage(err) && !errors.Is(err, ErrArchived) {
			return tip, damage, err
		}
		damage = append(damage, err)
	}
	return tip, damage, err
}

// endOf returns the Mark at which a segment ends. It verifies the segment, unless a write-only key cannot decrypt it.
func (r *Repository) endOf(ctx context.Context, s Segment) (end Mark, err error) {
	changes, err := r.scanSegment(ctx, s)
	if err == nil {
		return changes.Head.To, nil
	}
	if !r.key.IsWriteOnly() || !isWrongKey(err) {
		return end, err
	}
	err = r.plain().get(ctx, s.object(), func(in io.Reader) error {
		note, err := r.key.readNote(in)
		if err != nil || json.NewDecoder(note).Decode(&end) != nil || end.Revision != s.To {
			return damagedError{fmt.Errorf("%s is damaged, or was written with another key file", r.nameOf(s.object()))}
		}
		return nil
	})
	return end, err
}

// AddSegment durably stores a change set as a segment, and returns its stored size.
//
// REQUIRES: the change set has no missing changes (head.Gap is false).
func (r *Repository) AddSegment(ctx context.Context, line string, head ChangesHead, changes io.Reader) (int64, error) {
	s := Segment{Line: line, After: head.After.Revision, To: head.To.Revision, Time: head.Time}
	note, err := json.Marshal(head.To)
	if err != nil {
		return 0, err
	}
	w, err := r.putChanges(ctx, s.object(), note, changes)
	if err != nil {
		return 0, err
	}
	return w.size, nil
}

// OrderedAfter returns a copy of h that sorts after the previous backup or segment. If necessary, it moves the copy's
// Time forward to achieve this.
func (h ChangesHead) OrderedAfter(previous Point) ChangesHead {
	// If only leases have changed, a segment ends at the same revision as its predecessor. Their timestamps then decide
	// the order. Make sure that the new segment has the later timestamp. Otherwise a restore could mistake it for older
	// data and skip it.
	if earliest := previous.Time.Add(time.Millisecond); h.To.Revision == previous.Revision && h.Time.Before(earliest) {
		h.Time = earliest
	}
	return h
}

func (r *Repository) readSegment(ctx context.Context, s Segment, fn func(*ChangesReader) error) error {
	if f := s.increment; f != nil {
		return r.readFile(ctx, *f, func(int64) {}, func(in io.Reader) error { return r.decodeChanges(f.object(), in, fn) })
	}
	return r.get(ctx, s.object(), func(in io.Reader) error { return r.decodeSegment(s, in, fn) })
}

// scanSegment reads a whole segment, because its checksum is at the end. Only the fields of the result can be used.
func (r *Repository) scanSegment(ctx context.Context, s Segment) (scanned *ChangesReader, err error) {
	err = r.readSegment(ctx, s, func(changes *ChangesReader) error {
		scanned = changes
		return changes.skipVersions()
	})
	return scanned, err
}

func (r *Repository) decodeSegment(s Segment, stored io.Reader, fn func(*ChangesReader) error) error {
	return r.decodeChanges(s.object(), stored, func(changes *ChangesReader) error {
		if h := changes.Head; h.After.Revision != s.After || h.To.Revision != s.To || h.Gap {
			return damagedError{fmt.Errorf("the file contains the changes from revision %d to %d, "+
				"but its name gives another range",
				h.After.Revision, h.To.Revision)}
		}
		return fn(changes)
	})
}

const (
	// readAhead is how many [Segment] files a restore reads concurrently. Each read from a bucket takes tens of
	// milliseconds.
	readAhead = 16
	// readAheadBytes is the size of the largest [Segment] that a restore reads in advance.
	readAheadBytes = 2 << 20
)

// eachSegment calls fn for each [Segment], in order.
func (r *Repository) eachSegment(ctx context.Context, segments []Segment, fn func(int, *ChangesReader) error) error {
	for first := 0; first < len(segments); first += readAhead {
		batch := segments[first:min(first+readAhead, len(segments))]
		contents := make([][]byte, len(batch))
		var reads errgroup.Group
		for i, s := range batch {
			if s.Size <= readAheadBytes && s.increment == nil {
				reads.Go(func() (err error) {
					contents[i], err = r.read(ctx, s.object(), readAheadBytes)
					return err
				})
			}
		}
		err := errors.Join(reads.Wait(), ctx.Err())
		for i := 0; i < len(batch) && err == nil; i++ {
			use := func(changes *ChangesReader) error { return fn(first+i, changes) }
			if contents[i] == nil {
				err = r.readSegment(ctx, batch[i], use)
			} else {
				err = r.decodeSegment(batch[i], bytes.NewReader(contents[i]), use)
			}
		}
		if err != nil {
			return inputError{err}
		}
	}
	return nil
}
