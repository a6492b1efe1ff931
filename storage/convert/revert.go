package convert

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/snapshot"
)

// The table of records, and its only row, which holds the last [attempt].
const (
	revertTable = "revert"
	attemptRow  = "attempt"
)

// absenceTimeout is how long the members wait for one that takes no part, before they serve clients again.
const absenceTimeout = time.Minute

// differenceRemedy is the advice for members whose data differs.
const differenceRemedy = `compare the members with "etcdctl endpoint hashkv --cluster", and replace the odd one`

// An attempt is the members' agreement to return to etcd. Its JSON is part of the file format.
//
// Invariant: it does not change once Failure or IsDecided is set.
type attempt struct {
	ID uint64 `json:"id"`
	// HasWALDir is set in the plan of a member that has --wal-dir.
	HasWALDir bool `json:"wal_dir,omitempty"`
	// Result is set in the file leftName.
	Result RevertResult `json:"result,omitzero"`
	// Quiet lists the members that serve no clients until the attempt has failed.
	Quiet []uint64 `json:"quiet,omitempty"`
	// Exported lists the members that have written Export.
	Exported  []uint64 `json:"exported,omitempty"`
	Export    export   `json:"export,omitzero"`
	Failure   string   `json:"failure,omitempty"`
	IsDecided bool     `json:"decided,omitempty"`

	// version is that of the table from which the attempt was read.
	version int64
}

func (a attempt) isActive() bool { return a.ID != 0 && a.Failure == "" }

// decodeAttempt takes the results of [member.Member.Records].
func decodeAttempt(version int64, rows map[string][]byte, err error) (attempt, error) {
	a := attempt{version: version}
	if row := rows[attemptRow]; err == nil && row != nil {
		err = json.Unmarshal(row, &a)
	}
	return a, err
}

// store writes the attempt, unless the table has changed since it was read.
func (a attempt) store(ctx context.Context, m *member.Member) error {
	row, err := json.Marshal(a)
	if err == nil {
		_, err = m.WriteRecords(ctx, revertTable, a.version, []mvcc.RecordWrite{{Key: attemptRow, Value: row}})
	}
	return err
}

// reverter holds the state of one member in an attempt. The member takes part in raft, and serves no clients.
type reverter struct {
	folder   Folder
	cfg      Config
	member   *member.Member
	id, self uint64
	// export and exportErr are the outcome of this process's export, if it has made one.
	export    export
	exportErr error
	// allSeen is when all members last took part.
	allSeen time.Time
}

func (f Folder) revert(ctx context.Context, cfg Config) error {
	var a attempt
	switch err := readJSON(f.path(revertingName, planName), &a); {
	case errors.Is(err, os.ErrNotExist):
		return f.discard(revertingName)
	case err != nil:
		return err
	}
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	go f.showLife(ctx, cfg.Member.Clock)
	cfg.Member.HoldLeases = true
	cfg.Member.Fatal = fail
	m, err := member.Open(ctx, cfg.Member)
	if err != nil {
		return fmt.Errorf("%w; if the other members serve clients again, delete %s", err, f.path(revertingName))
	}
	r := &reverter{folder: f, cfg: cfg, member: m, id: a.ID, self: m.Status().MemberID, allSeen: cfg.Member.Clock.Now()}
	a, err = r.decide(ctx)
	if err := errors.Join(err, m.Close()); err != nil {
		return err
	}
	if !a.IsDecided {
		cfg.Member.Logger.Error("cannot return to etcd; serving clients again", "error", a.Failure)
		return errors.Join(f.discard(revertingName), f.report(outcome{Failure: a.Failure}))
	}
	return f.commit(revertingName, revertedName, f.installEtcds)
}

// decide returns the attempt once it is decided, or has failed.
func (r *reverter) decide(ctx context.Context) (attempt, error) {
	waits := reminder{cfg: r.cfg}
	for pause(ctx, r.cfg.Member.Clock) == nil {
		if r.isDecided(ctx) {
			return attempt{IsDecided: true}, nil
		}
		readCtx, cancel := context.WithTimeout(ctx, r.cfg.Member.Dial().Timeout)
		a, err := decodeAttempt(r.member.LinearizableRecords(readCtx, revertTable))
		cancel()
		switch {
		case err != nil:
			err = waitFor("a majority of the members must be running: %w", err)
		case a.ID != r.id:
			return attempt{Failure: "the attempt was given up"}, nil
		case a.IsDecided || a.Failure != "":
			return a, nil
		default:
			if err = r.advance(ctx, &a); err == nil {
				err = a.store(ctx, r.member)
			}
		}
		// All members write the attempt. One that has lost the race reads it again, and the operator need not know.
		if err != nil && !errors.Is(err, evaluate.ErrRecordsChanged) && waits.isDue(err.Error()) {
			r.cfg.Member.Logger.Info("waiting to return to etcd", "reason", err)
			o := outcome{Waiting: err.Error()}
			if r.cfg.Member.Clock.Since(r.allSeen) > 2*absenceTimeout {
				o.Unfinished = o.Waiting + "; start Pebbledash on the other members: then all finish, or serve clients again"
			}
			_ = r.folder.report(o) // The disk may be full.
		}
	}
	return attempt{}, context.Cause(ctx)
}

// isDecided looks for the decision without a quorum, which is gone once most members have left.
func (r *reverter) isDecided(ctx context.Context) bool {
	if a, err := decodeAttempt(r.member.Records(revertTable)); err == nil && a.ID == r.id && a.IsDecided {
		return true
	}
	var absent []snapshot.Member
	for _, m := range r.member.Members() {
		if m.ID != r.self && !r.member.IsConnected(m.ID) {
			absent = append(absent, snapshot.Member{ID: m.ID, PeerURLs: m.PeerURLs})
		}
	}
	return slices.ContainsFunc(askOthers(ctx, &r.cfg.Member, absent, r.self), func(a answer) bool { return a.Left == r.id || a.etcdCluster == r.id })
}

// advance changes the attempt by one step, or returns why it cannot.
func (r *reverter) advance(ctx context.Context, a *attempt) error {
	var absent, busy string
	for _, m := range r.member.Members() {
		name := nameOf(m)
		if !slices.Contains(a.Exported, m.ID) {
			busy = name
		}
		if !slices.Contains(a.Quiet, m.ID) || !r.member.IsConnected(m.ID) {
			absent = name
		}
	}
	if absent == "" {
		r.allSeen = r.cfg.Member.Clock.Now()
	}
	switch {
	case !slices.Contains(a.Quiet, r.self):
		a.Quiet = append(a.Quiet, r.self)
	case r.cfg.Member.Clock.Since(r.allSeen) > absenceTimeout:
		a.Failure = absent + " takes no part: start, upgrade or remove that member"
	case absent != "":
		return waitFor("%s takes no part yet", absent)
	case !slices.Contains(a.Exported, r.self):
		return r.addExport(ctx, a)
	case busy != "":
		return waitFor("%s is writing etcd's files", busy)
	default:
		a.IsDecided = true
	}
	return nil
}

// addExport writes etcd's files, once, and notes the outcome in the attempt. REQUIRES: all members are quiet.
func (r *reverter) addExport(ctx context.Context, a *attempt) error {
	// The last process may have proposed its export, and that proposal may still commit. So keep a finished export.
	note := r.folder.path(revertingName, exportName)
	if r.exportErr == nil && readJSON(note, &r.export) != nil {
		revision, err := r.member.ReadIndex(ctx)
		if err != nil {
			return err
		}
		r.cfg.OnStatus("this member is writing etcd's files")
		r.export, r.exportErr = r.folder.export(ctx, r.id, r.self, func(out io.Writer) error {
			return r.member.Snapshot(ctx, func(int64) io.Writer { return out })
		})
		if r.exportErr == nil && r.export.Revision < revision {
			return waitFor("this member lacks revision %d", revision)
		}
		if r.exportErr == nil {
			if sum, err := r.member.SumKeys(ctx); err != nil || sum != *r.export.Keys {
				r.exportErr = cmp.Or(err, errMiswritten)
			}
		}
		if r.exportErr == nil {
			r.allSeen = r.cfg.Member.Clock.Now() // Nobody has looked during the export.
			r.exportErr = writeJSON(note, r.export)
		}
	}
	switch {
	case r.exportErr != nil:
		a.Failure = fmt.Sprintf("%s cannot write etcd's files: %v", r.cfg.Member.Name, r.exportErr)
	case len(a.Exported) > 0 && !a.Export.matches(r.export):
		a.Failure = r.cfg.Member.Name + " has written other data than the members before it: try again; if that " +
			"fails too, " + differenceRemedy
	default:
		a.Export = r.export
		a.Exported = append(a.Exported, r.self)
	}
	return nil
}

// awaitEtcd tells the other members about the decision, and the operator when all have carried it out.
func (f Folder) awaitEtcd(ctx context.Context, cfg Config, id uint64, members []snapshot.Member, self uint64) error {
	defer f.listen(&cfg.Member, func() status { return status{Left: id} })()
	waits := reminder{cfg: cfg}
	began := cfg.Member.Clock.Now()
	for {
		var o outcome
		answers := askOthers(ctx, &cfg.Member, members, self)
		members = nil
		var late []string
		for _, a := range answers {
			if a.Left != id && !errors.Is(a.err, errRunsEtcd) {
				members = append(members, a.asked)
				late = append(late, a.label)
				o.Waiting = "not finished: " + strings.Join(late, ", ")
			}
		}
		if len(late) > 0 && cfg.Member.Clock.Since(began) > absenceTimeout {
			o.Unfinished = "the return is decided, so start etcd on the members that have finished; on " + strings.Join(late, ", ") +
				" run Pebbledash until it logs \"the data directory belongs to etcd again\", and then start etcd"
		}
		if reason := cmp.Or(o.Unfinished, o.Waiting, "all members are ready for etcd: start etcd in their place"); waits.isDue(reason) {
			cfg.Member.Logger.Warn("the data directory belongs to etcd again", "status", reason, "flag_changes", cmp.Or(f.FlagChanges, "none"))
			_ = f.report(o) // The next reminder tries again.
		}
		if err := pause(ctx, cfg.Member.Clock); err != nil {
			return err
		}
	}
}
