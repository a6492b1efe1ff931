package retention

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"slices"
	"strconv"
	"sync"

	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/internal/identity"
	"github.com/pebbledash/pebbledash/storage/internal/peerapi"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// purgesTable has a row for each purge, for members that are down, or that return with an old copy of their history.
// A row's key is the purge's number in decimal, and its value is a [purge] as JSON. The number is the version of the
// table that added the row.
// This is part of the file format, and should not be changed.
const purgesTable = "purges"

// maxPurges limits the rows of purgesTable. The oldest row makes room, if all members have finished its purge.
const maxPurges = 256

// ErrTooManyPurges means that a purge was refused, because too many earlier ones are unfinished.
var ErrTooManyPurges = errors.New("pebbledash: too many purges are unfinished; start, upgrade or remove the members that have not finished them")

// ErrPurgeWhileCopying means that a purge was refused, because a migration might copy the values afterwards.
var ErrPurgeWhileCopying = errors.New("pebbledash: this store is still copying a snapshot of its source; purge when that is done")

// A purge erases the values of some keys' old versions, up to a revision.
type purge struct {
	number   int64
	Revision int64       `json:"revision"`
	Spans    []mvcc.Span `json:"spans"`
	// Followed is the number of the purge at a migration's source that this one repeats, or 0.
	Followed int64 `json:"followed,omitempty"`
}

// A RecordedPurge describes a purge that the cluster has started.
type RecordedPurge struct {
	// Number counts the cluster's purges.
	Number int64
	// Revision is the revision up to which replaced versions are erased. The purge has compacted it.
	Revision int64
	Spans    []mvcc.Span
	// Followed is the number of the purge at a migration's source that this one repeats, or 0.
	Followed int64
}

// Purges returns the purges after the given number that this member knows, oldest first.
func (p *Purger) Purges(after int64) (later []RecordedPurge, err error) {
	_, rows, err := p.records.Get(purgesTable)
	if err != nil {
		return nil, err
	}
	all, err := decodePurges(rows)
	for _, one := range all.after(after) {
		later = append(later, RecordedPurge{Number: one.number, Revision: one.Revision, Spans: one.Spans, Followed: one.Followed})
	}
	return later, err
}

func (p *purge) covers(key []byte, rev int64) bool {
	return rev <= p.Revision && slices.ContainsFunc(p.Spans, func(s mvcc.Span) bool { return s.Contains(key) })
}

// purgeList holds purges, the oldest first.
type purgeList []purge

func decodePurges(rows map[string][]byte) (all purgeList, err error) {
	for key, row := range rows {
		var one purge
		one.number, err = strconv.ParseInt(key, 10, 64)
		if err := errors.Join(err, json.Unmarshal(row, &one)); err != nil {
			return nil, fmt.Errorf("the record of purge %q is malformed: %w", key, err)
		}
		all = append(all, one)
	}
	slices.SortFunc(all, func(a, b purge) int { return cmp.Compare(a.number, b.number) })
	return all, nil
}

// after returns the purges that follow the given number. If the row of one is gone, it may have named any key, so the
// next purge covers all keys.
func (all purgeList) after(number int64) (later purgeList) {
	for _, one := range all {
		if one.number > number+1 {
			one.Spans = []mvcc.Span{mvcc.SpanOf([]byte{0}, []byte{0})}
		}
		if one.number > number {
			later = append(later, one)
			number = one.number
		}
	}
	return later
}

func (all purgeList) covers(key []byte, rev int64) bool {
	return slices.ContainsFunc(all, func(one purge) bool { return one.covers(key, rev) })
}

// pendingPurges returns the purges whose values may still be in the history store.
func (kh *History) pendingPurges() (purgeList, error) {
	erased := kh.erasedPurge.Load()
	version, rows, err := kh.records.Get(purgesTable)
	if err != nil || version <= erased {
		return nil, err
	}
	all, err := decodePurges(rows)
	return all.after(erased), err
}

// PurgedAt returns, for each span, the revision of the last recorded purge that named exactly this span, or 0.
func (p *Purger) PurgedAt(ctx context.Context, spans []mvcc.Span) ([]int64, error) {
	_, rows, err := p.seq.LatestRecords(ctx, purgesTable)
	if err != nil {
		return nil, err
	}
	all, err := decodePurges(rows)
	bySpan := map[[2]string]int64{}
	for _, one := range all {
		for _, s := range one.Spans {
			bySpan[[2]string{string(s.Key), string(s.End)}] = one.Revision
		}
	}
	revisions := make([]int64, len(spans))
	for i, s := range spans {
		revisions[i] = bySpan[[2]string{string(s.Key), string(s.End)}]
	}
	return revisions, err
}

// PurgeProgress tells how far a member has come with the purges. Its JSON is part of the protocol between members.
type PurgeProgress struct {
	// Name is the member's name, or else its ID.
	Name string `json:"-"`
	// Finished is the number up to which the member has finished all purges.
	Finished int64 `json:"finished"`
	// Problem is the reason why the member does not advance, or "".
	Problem string `json:"problem,omitempty"`
	// IsChecked is set if Problem describes a new purge; see [Purger.CheckPurge].
	IsChecked bool `json:"checked,omitempty"`
}

// Purge compacts the store at its current revision, and tells every member to erase the old values of the given keys
// from its files. It does not wait for them; see [Purger.PurgeProgress]. For the last argument, see [member.Member.Do].
func (p *Purger) Purge(ctx context.Context, spans []mvcc.Span, checked evaluate.TableVersion) (number, revision int64, err error) {
	if revision, err = p.cfg.ReadIndex(ctx); err != nil {
		return 0, 0, err
	}
	number, err = p.start(ctx, purge{Revision: revision, Spans: spans}, checked)
	return number, revision, err
}

// FollowPurge repeats a purge of a migration's source.
//
// REQUIRES: the cluster has reached its revision.
func (p *Purger) FollowPurge(ctx context.Context, of RecordedPurge) error {
	_, err := p.start(ctx, purge{Revision: of.Revision, Spans: of.Spans, Followed: of.Number}, evaluate.TableVersion{})
	return err
}

// compact compacts the store, also during a migration.
func (p *Purger) compact(ctx context.Context, revision int64, checked evaluate.TableVersion) error {
	_, err := p.cfg.Do(ctx, &evaluate.Compact{Revision: revision}, checked)
	if errors.Is(err, evaluate.ErrMigrating) {
		_, err = p.cfg.Do(ctx, &evaluate.Import{After: mvcc.FirstRevision, Compact: revision}, checked)
	}
	if errors.Is(err, mvcc.ErrCompacted) {
		return nil
	}
	return err
}

// start compacts the store, records a purge, and returns its number.
func (p *Purger) start(ctx context.Context, one purge, checked evaluate.TableVersion) (number int64, err error) {
	progress := p.PurgeProgress(ctx)
	if err := p.checkCopied(ctx); err != nil {
		return 0, err
	}
	if err := p.compact(ctx, one.Revision, checked); err != nil {
		return 0, err
	}
	row, err := json.Marshal(one)
	if err != nil {
		return 0, err
	}
	for {
		version, rows, err := p.seq.LatestRecords(ctx, purgesTable)
		if err != nil {
			return 0, err
		}
		writes, err := makeRoom(version, rows, progress)
		if err != nil {
			return 0, err
		}
		writes = append(writes, mvcc.RecordWrite{Key: strconv.FormatInt(version+1, 10), Value: row})
		if number, err = p.cfg.WriteRecords(ctx, purgesTable, version, writes); !errors.Is(err, evaluate.ErrRecordsChanged) {
			return number, err
		}
	}
}

// checkCopied returns ErrPurgeWhileCopying if a migration has yet to copy old versions.
func (p *Purger) checkCopied(ctx context.Context) error {
	return p.env.WithDatabases(ctx, func(context.Context) error {
		floor, err := p.records.MigrationFloor()
		if err == nil && p.replicas.Line.Closed() < floor {
			err = ErrPurgeWhileCopying
		}
		return err
	})
}

// makeRoom returns the deletions that make room for another row in purgesTable.
func makeRoom(version int64, rows map[string][]byte, progress []PurgeProgress) (writes []mvcc.RecordWrite, err error) {
	finished := int64(math.MaxInt64)
	for _, one := range progress {
		finished = min(finished, one.Finished)
	}
	for key := range rows {
		if n, err := strconv.ParseInt(key, 10, 64); err == nil && n <= min(finished, version+1-maxPurges) {
			writes = append(writes, mvcc.RecordWrite{Key: key})
		}
	}
	if len(rows)-len(writes) >= maxPurges {
		return nil, ErrTooManyPurges
	}
	return writes, nil
}

// CheckPurge returns the error with which [Purger.Purge] would refuse, or else what each member would meet.
func (p *Purger) CheckPurge(ctx context.Context) ([]PurgeProgress, error) {
	version, rows, err := p.seq.LatestRecords(ctx, purgesTable)
	if err != nil {
		return nil, err
	}
	if err := p.checkCopied(ctx); err != nil {
		return nil, err
	}
	progress := p.askMembers(ctx, true)
	_, err = makeRoom(version, rows, progress)
	return progress, err
}

// PurgeProgress asks all members how far they have come with the purges.
func (p *Purger) PurgeProgress(ctx context.Context) []PurgeProgress { return p.askMembers(ctx, false) }

func (p *Purger) askMembers(ctx context.Context, isCheck bool) []PurgeProgress {
	ctx, cancel := p.env.WithRequestTimeout(ctx)
	defer cancel()
	members := p.history.cfg.Members()
	all := make([]PurgeProgress, len(members))
	var wg sync.WaitGroup
	for i, info := range members {
		wg.Go(func() {
			all[i] = p.askPurgeProgress(ctx, info.ID, isCheck)
			all[i].Name = cmp.Or(info.Name, identity.FormatID(info.ID))
		})
	}
	wg.Wait()
	return all
}

func (p *Purger) askPurgeProgress(ctx context.Context, id uint64, isCheck bool) (progress PurgeProgress) {
	if id == p.env.ID.MemberID {
		return p.ownProgress(ctx, isCheck)
	}
	absent := PurgeProgress{Problem: "it cannot be reached; it erases the values when it returns", IsChecked: isCheck}
	if p.network.Peers() == nil || !p.network.IsConnected(id) {
		return absent
	}
	var payload []byte
	if isCheck {
		payload = []byte{1}
	}
	reply, err := p.network.Peers().Call(ctx, id, peerapi.MethodPurgeProgress, payload)
	if err != nil || json.Unmarshal(reply, &progress) != nil {
		return absent
	}
	return progress
}
