package mvcc

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"sync"

	"github.com/pebbledash/pebbledash/storage/engine"
)

const (
	// lookupsPerYield is the number of lookups after which a scrub lets other goroutines run.
	lookupsPerYield = 16
	// minPartChanges is the least number of changes that is worth a goroutine, and a table of its own in the history.
	minPartChanges = 1000
)

// errLookupExited means that the database has failed, and has ended the goroutine of a lookup.
var errLookupExited = errors.New("mvcc: the database failed during the lookup of compacted versions")

// findReplaced looks up the version that each change replaced, in the read view of the given iterator. If r.keeper is set,
// findReplaced offers these versions to the keeper. This is most of a scrub's work, so several goroutines may share it.
func (r *scrubRound) findReplaced(view *engine.Iterator, changes []scrubChange) error {
	byKey := make([]*scrubChange, len(changes))
	for i := range changes {
		byKey[i] = &changes[i]
	}
	// Sort the changes as Pebble stores them: by key, and newest first within a key. Then the iterator only has to move
	// forward.
	slices.SortFunc(byKey, func(a, b *scrubChange) int {
		if c := bytes.Compare(a.key, b.key); c != 0 {
			return c
		}
		return b.rev.Compare(a.rev)
	})
	numParts := max(min(engine.BackgroundWorkers(), len(byKey)/minPartChanges), 1)
	var parts []*scrubPart
	defer func() {
		for _, p := range parts {
			_ = p.data.Close()
		}
	}()
	for i, share := range splitByKey(byKey, numParts) {
		data, err := r.store.cloneForData(view)
		if err != nil {
			return err
		}
		p := &scrubPart{round: r, data: data, changes: share}
		if r.keeper != nil {
			p.keep = r.keeper.Part(i)
		}
		parts = append(parts, p)
	}
	if len(parts) == 1 {
		return parts[0].findReplaced()
	}
	errs := make([]error, len(parts))
	var running sync.WaitGroup
	for i, p := range parts {
		errs[i] = errLookupExited
		running.Go(func() { errs[i] = p.findReplaced() })
	}
	running.Wait()
	// errRoundTooLarge causes a retry, so it must not hide a failure.
	if i := slices.IndexFunc(errs, func(err error) bool { return err != nil && !errors.Is(err, errRoundTooLarge) }); i >= 0 {
		return errs[i]
	}
	return cmp.Or(errs...)
}

// splitByKey divides sorted changes into at most numParts parts of similar length. All changes of a key are in one part.
func splitByKey(changes []*scrubChange, numParts int) (parts [][]*scrubChange) {
	for ; len(changes) > 0; numParts-- {
		end := max(len(changes)/numParts, 1)
		for end < len(changes) && bytes.Equal(changes[end].key, changes[end-1].key) {
			end++
		}
		parts = append(parts, changes[:end])
		changes = changes[end:]
	}
	return parts
}

// scrubPart holds the lookups of one goroutine.
type scrubPart struct {
	round *scrubRound
	data  *engine.Iterator
	// changes is sorted like the data rows.
	changes []*scrubChange
	// keep passes a version to the round's keeper. It is nil if there is none.
	keep func(key []byte, rev Revision, record []byte)
}

// findReplaced does the work of [scrubRound.findReplaced] for the part's changes.
func (p *scrubPart) findReplaced() error {
	r := p.round
	data := p.data
	byKey := p.changes
	var seek []byte
	ok := false
	for i, c := range byKey {
		r.numExamined.Add(1)
		if i%lookupsPerYield == 0 {
			runtime.Gosched()
		}
		seek = r.store.group.dataKey(seek[:0], c.key, c.rev)
		// Skip the seek if the previous lookup has left the iterator on the right row, as it often does.
		if !ok || !bytes.Equal(data.Key(), seek) {
			if ok = data.SeekPrefixGE(seek); !ok || !bytes.Equal(data.Key(), seek) {
				if err := data.Error(); err != nil {
					return fmt.Errorf("mvcc: cannot look up the compacted versions to remove: %w", err)
				}
				// The revision index lists a version that does not exist. Skip it, and let reads report the corruption.
				continue
			}
		}
		// If c is a deletion, mark its tombstone for removal, unless the key is written again in the same revision. In
		// that case the later write replaces the tombstone, which is then removed like any other replaced version.
		isLast := i == 0 || byKey[i-1].rev.Main != c.rev.Main || !bytes.Equal(byKey[i-1].key, c.key)
		if v := data.LazyValue(); v.Len() == 0 && isLast {
			c.tombstone = true
			if c.rev.Main < r.to {
				if err := p.offer(c.key, c.rev, c.rev.Main+1); err != nil {
					return err
				}
			}
		}
		// The next row, if any, is the version that c replaced.
		if ok = data.Next(); !ok {
			if err := data.Error(); err != nil {
				return fmt.Errorf("mvcc: cannot delete compacted versions: %w", err)
			}
			continue
		}
		_, older, err := splitDataKey(data.Key())
		if err != nil {
			return err
		}
		v := data.LazyValue()
		if v.Len() == 0 && older.Main >= r.from && older.Main < c.rev.Main {
			continue
		}
		c.replacedRev = older
		c.size = v.Len()
		if err := p.offer(c.key, older, c.rev.Main); err != nil {
			return err
		}
	}
	return nil
}

// offer offers the iterator's current version to the [Keeper]. See [Keeper.Wants] for freedAt.
func (p *scrubPart) offer(key []byte, rev Revision, freedAt int64) error {
	r := p.round
	if p.keep == nil || !r.keeper.Wants(key, freedAt) {
		return nil
	}
	row, err := p.data.ValueAndErr()
	if err != nil {
		return fmt.Errorf("mvcc: cannot read a compacted version to add it to the history: %w", err)
	}
	if r.keptBytes.Add(int64(len(key)+len(row))) > r.maxBytes {
		return errRoundTooLarge
	}
	p.keep(key, rev, row)
	return nil
}
