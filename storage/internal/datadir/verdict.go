package datadir

import (
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"time"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/internal/identity"
	"github.com/pebbledash/pebbledash/storage/raftlog"
)

// A Harm is a way in which a data directory has become unfit. The values are part of the file format.
type Harm string

const (
	// Damaged means that a file is corrupt, missing or unreadable. A check of all files can disprove it.
	Damaged Harm = "damaged"
	// Emptied means that the member has served before, but began this directory without data.
	Emptied Harm = "emptied"
	// RolledBack means that the directory is intact, but older than what the member has told others.
	RolledBack Harm = "rolled back"
	// Diverged means that the others have lost what this member has. Only a person can choose between them.
	Diverged Harm = "diverged"
	// Salvaging means that "salvage --in-place" or "restore" has begun to replace the files.
	Salvaging Harm = "half salvaged"
)

// A Verdict says why a member must not run on its data directory. Its JSON is part of the file format.
type Verdict struct {
	Harm  Harm   `json:"harm"`
	Cause string `json:"cause"`
	// File is the damaged file, if it is known.
	File string `json:"file,omitempty"`
	// OldID is the member's ID in its cluster, or 0 if it is unknown.
	OldID uint64 `json:"old_id,omitempty"`
	// Peers holds peer URLs of the cluster that the directory does not know.
	Peers []string `json:"peers,omitempty"`
	// HasStrayWrites is set if the directory may hold writes that the cluster never had. A repair then keeps it.
	HasStrayWrites bool `json:"stray_writes,omitempty"`
	// MayBeNew is set with Emptied while nothing shows that the member has run before. See --join.
	MayBeNew bool `json:"may_be_new,omitempty"`
	// AwaitsRestore is set with MayBeNew by "restore --join". The member must join a restored cluster other than ClusterID. If
	// RestoreID is set, the cluster's origin must have it.
	AwaitsRestore bool   `json:"awaits_restore,omitempty"`
	RestoreID     string `json:"restore_id,omitempty"`
	// Files identifies the files that the verdict is about. ClusterID and Token, which is Claim.Token, identify their
	// cluster. Each is zero if it is unknown.
	Files     *Stamp `json:"files,omitempty"`
	ClusterID uint64 `json:"cluster_id,omitempty"`
	Token     string `json:"token,omitempty"`
}

// A Stamp identifies the files of a stopped member.
type Stamp struct {
	MemberID uint64       `json:"member_id"`
	Mark     raftlog.Mark `json:"mark"`
}

// isWorthKeeping reports whether the files must stay until a person deletes them. Intact files may be a backup.
func (v Verdict) isWorthKeeping() bool { return v.HasStrayWrites || v.Harm == RolledBack }

// IsRepairable reports whether a copy of the other members' data would help.
func (v Verdict) IsRepairable() bool { return v.Harm != Diverged && v.Harm != Salvaging }

// IsEmpty reports whether the directory is known to hold no writes at all.
func (v Verdict) IsEmpty() bool { return v.Harm == Emptied && !v.HasStrayWrites }

// Awaits reports whether the cluster is the one that a member with AwaitsRestore must join.
func (v Verdict) Awaits(c identity.Cluster) bool {
	return c.Origin.IsSuccessor() && c.ClusterID != v.ClusterID && (v.RestoreID == "" || v.RestoreID == c.Origin.RestoreID)
}

// AsError returns the verdict on a directory as an error.
func (v Verdict) AsError(dir string) *DamageError { return &DamageError{Verdict: v, dir: dir} }

// A DamageError means that a member cannot run on its data directory. Its text includes the remedy.
type DamageError struct {
	Verdict
	cause error
	dir   string
	// AtStart is set if the damage was found before a database was opened for writing.
	AtStart bool
}

func (e *DamageError) Error() string { return e.Cause + "; " + e.remedy() }

// Unwrap returns the cause.
func (e *DamageError) Unwrap() error { return e.cause }

func (e *DamageError) remedy() string {
	const replace = "start this member with --auto-repair, or replace it (etcdctl member remove, move its data " +
		"directory away, etcdctl member add)"
	switch e.Harm {
	case Diverged:
		return "this member keeps its data; to continue with that data, stop the other members and start this one once " +
			"with --force-new-cluster; to continue with theirs, move " + e.dir + " away and start this member again"
	case Salvaging:
		return "run it again"
	case Emptied, RolledBack:
		return "check that the right volume is mounted; if the other members are healthy, " + replace + "; otherwise see docs/operations/lost-quorum.md"
	default:
		return "if the cluster has other healthy members, " + replace + "; otherwise restore a backup, or rescue the " +
			"readable data: pebbledash salvage " + e.dir + " salvaged.db"
	}
}

// AsDamage returns a *DamageError if err shows that the data directory is unfit, and otherwise nil.
func AsDamage(err error, dir string) *DamageError {
	d := &DamageError{cause: err, dir: dir}
	if found, ok := errors.AsType[*DamageError](err); ok {
		d.Verdict = found.Verdict
		d.cause = found.cause
		return d
	}
	switch {
	case errors.Is(err, group.ErrForgot):
		d.Harm = RolledBack
		d.Cause = "the data directory was rolled back or emptied: " + err.Error()
	case errors.Is(err, group.ErrLeaderForgot):
		d.Harm = Diverged
		d.Cause = err.Error()
	case engine.IsDamage(err):
		d.Harm = Damaged
		d.Cause = err.Error()
		if file, ok := errors.AsType[*engine.FileError](err); ok {
			d.File = file.Path
		}
	default:
		return nil
	}
	const maxCauseBytes = 2000 // Pebble lists every missing table.
	d.Cause = d.Cause[:min(len(d.Cause), maxCauseBytes)]
	return d
}

// A member is repaired at most MaxIncidents times within incidentWindow. It restarts itself as often for failed reads
// that a check cannot repeat.
const (
	MaxIncidents   = 3
	incidentWindow = 24 * time.Hour
)

// Record is the content of the file REPAIR. Its JSON is part of the file format.
type Record struct {
	// Verdict is nil while the member is whole.
	Verdict *Verdict `json:"verdict,omitempty"`
	// NewID is the ID under which the member joins again. Once it is set, the cluster may remove the old ID.
	NewID uint64 `json:"new_id,omitempty"`
	// Promote is set if the member must become a voter when it has caught up.
	Promote bool `json:"promote,omitempty"`
	// FormerIDs holds the last IDs that the member had in this directory.
	FormerIDs []uint64 `json:"former_ids,omitempty"`
	// Floor is set while a rolled-back member catches up under its old ID. It holds the best log of each group.
	Floor group.Ends `json:"floor,omitempty"`
	// Mended is the mark of the raft log before it was written anew, until the peers have accepted it.
	Mended *raftlog.Mark `json:"mended,omitempty"`
	// Salvaged is the identity that the member gets if Verdict.Harm is Salvaging.
	Salvaged *identity.Identity `json:"salvaged,omitempty"`
	// Repairs holds the times at which repairs began. FalseAlarms holds the times at which a check disproved a verdict.
	Repairs     []time.Time `json:"repairs,omitempty"`
	FalseAlarms []time.Time `json:"false_alarms,omitempty"`
}

// WithVerdict returns a record with the same past, and with no repair under way. v may be nil.
func (r Record) WithVerdict(v *Verdict) Record {
	return Record{Verdict: v, Repairs: r.Repairs, FalseAlarms: r.FalseAlarms, FormerIDs: r.FormerIDs, Mended: r.Mended}
}

// maxFormerIDs bounds Record.FormerIDs.
const maxFormerIDs = 16

// BeginRepair returns the record of a member that gives up storedID, and v.OldID, for newID.
func (r Record) BeginRepair(v *Verdict, newID, storedID uint64, now time.Time) Record {
	r = r.WithVerdict(v)
	ids := slices.Compact(slices.Concat(r.FormerIDs, []uint64{storedID, v.OldID}))
	r.NewID = newID
	r.Mended = nil
	r.FormerIDs = ids[max(0, len(ids)-maxFormerIDs):]
	r.Repairs = append(Recent(r.Repairs, now), now)
	return r
}

// Recent returns the times that are within incidentWindow of now.
func Recent(times []time.Time, now time.Time) []time.Time {
	return slices.DeleteFunc(slices.Clone(times), func(t time.Time) bool { return now.Sub(t).Abs() > incidentWindow })
}

// ReadRecord reads the file REPAIR. If that file is itself damaged, the record has a verdict that says so.
func (d *Dir) ReadRecord() (r Record, err error) {
	content, err := d.ReadFile(repairName)
	if err != nil || decodeChecked(content, &Record{}) != nil {
		content, err = d.ReadFile(repairName) // A read may fail only once.
	}
	if errors.Is(err, fs.ErrNotExist) {
		return r, nil
	}
	if err == nil {
		err = decodeChecked(content, &r)
	}
	if damage := AsDamage(engine.Damaged(d.Path(repairName), err), d.dir); damage != nil {
		// The lost verdict may be one that no check of the files can disprove.
		if peers := fileOf(d.Peers()); len(peers.Value) > 0 {
			damage.Harm = RolledBack
		}
		return Record{Verdict: &damage.Verdict}, nil
	}
	return r, err
}

// WriteRecord durably replaces the file REPAIR.
func (d *Dir) WriteRecord(r Record) error {
	if err := d.replaceFile(repairName, encodeChecked(r)); err != nil {
		return fmt.Errorf("member: cannot write %s: %w", d.Path(repairName), err)
	}
	return nil
}
