package member

import (
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"time"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/group"
)

// A harm is a way in which a data directory has become unfit. The values are part of the file format.
type harm string

const (
	// harmDamaged means that a file is corrupt, missing or unreadable. A check of all files can disprove it.
	harmDamaged harm = "damaged"
	// harmEmptied means that the member has served before, but began this directory without data.
	harmEmptied harm = "emptied"
	// harmRolledBack means that the directory is intact, but older than what the member has told others.
	harmRolledBack harm = "rolled back"
	// harmDiverged means that the others have lost what this member has. Only a person can choose between them.
	harmDiverged harm = "diverged"
)

// A verdict says why a member must not run on its data directory. Its JSON is part of the file format.
type verdict struct {
	Harm  harm   `json:"harm"`
	Cause string `json:"cause"`
	// File is the damaged file, if it is known.
	File string `json:"file,omitempty"`
	// OldID is the member's ID in its cluster, or 0 if it is unknown.
	OldID uint64 `json:"old_id,omitempty"`
	// Peers holds peer URLs of the cluster that the directory does not know.
	Peers []string `json:"peers,omitempty"`
	// HasStrayWrites is set if the directory may hold writes that the cluster never had. A repair then keeps it.
	HasStrayWrites bool `json:"stray_writes,omitempty"`
	// MayBeNew is set with harmEmptied while nothing shows that the member has run before. See [autoJoin].
	MayBeNew bool `json:"may_be_new,omitempty"`
}

// A DamageError means that a member cannot run on its data directory. Its text includes the remedy.
type DamageError struct {
	verdict
	cause error
	dir   string
	// AtStart is set if Open has found the damage before it wrote anything. The caller can go on with [Repair].
	AtStart bool
}

func (e *DamageError) Error() string { return e.Cause + "; " + e.remedy() }

// Unwrap returns the cause.
func (e *DamageError) Unwrap() error { return e.cause }

// lostQuorumRemedy says what to do if too few members have their data.
const lostQuorumRemedy = "if a majority of the members has lost its data, start the member with the newest data once " +
	"with --force-new-cluster and add the others to it; or stop all members, move their data directories away, and " +
	"restore a backup or the result of \"pebbledash salvage\""

func (e *DamageError) remedy() string {
	const replace = "start this member with --auto-repair, or replace it (etcdctl member remove, empty its data " +
		"directory, etcdctl member add)"
	switch e.Harm {
	case harmDiverged:
		return "this member keeps its data; to continue with that data, stop the other members and start this one once " +
			"with --force-new-cluster; to continue with theirs, move " + e.dir + " away and start this member again"
	case harmEmptied, harmRolledBack:
		return "check that the right volume is mounted; if the other members are healthy, " + replace + "; " + lostQuorumRemedy
	default:
		return "if the cluster has other healthy members, " + replace + "; otherwise restore a backup, or rescue the " +
			"readable data: pebbledash salvage " + e.dir + " salvaged.db"
	}
}

// asDamage returns a *DamageError if err shows that the data directory is unfit, and otherwise nil.
func asDamage(err error, dir string) *DamageError {
	d := &DamageError{cause: err, dir: dir}
	if found, ok := errors.AsType[*DamageError](err); ok {
		d.verdict, d.cause = found.verdict, found.cause
		return d
	}
	switch {
	case errors.Is(err, group.ErrForgot):
		d.Harm, d.Cause = harmRolledBack, "the data directory was rolled back or emptied: "+err.Error()
	case errors.Is(err, group.ErrLeaderForgot):
		d.Harm, d.Cause = harmDiverged, err.Error()
	case engine.IsDamage(err):
		d.Harm, d.Cause = harmDamaged, err.Error()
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

// errEmptied returns the error of a member without data that finds itself in a running cluster.
func errEmptied(self Info, cluster joinResponse) *DamageError {
	return &DamageError{verdict: verdict{
		Harm: harmEmptied, OldID: self.ID, Peers: cluster.peerURLsExcept(self.ID),
		Cause: fmt.Sprintf("member %s has already been bootstrapped, but has lost its data, so it cannot rejoin with "+
			"its old identity", FormatID(self.ID)),
	}}
}

// repairName is the name of the file that holds a [repairRecord]. Older releases ignore it.
const repairName = "REPAIR"

// A member is repaired at most maxIncidents times within incidentWindow. It restarts itself as often for failed reads
// that a check cannot repeat.
const (
	maxIncidents   = 3
	incidentWindow = 24 * time.Hour
)

// repairRecord is the content of the file REPAIR. Its JSON is part of the file format.
type repairRecord struct {
	// Verdict is nil while the member is whole.
	Verdict *verdict `json:"verdict,omitempty"`
	// NewID is the ID under which the member joins again. Once it is set, the cluster may remove the old ID.
	NewID uint64 `json:"new_id,omitempty"`
	// Promote is set if the member must become a voter when it has caught up.
	Promote bool `json:"promote,omitempty"`
	// Repairs holds the times at which repairs began. FalseAlarms holds the times at which a check disproved a verdict.
	Repairs     []time.Time `json:"repairs,omitempty"`
	FalseAlarms []time.Time `json:"false_alarms,omitempty"`
}

// withVerdict returns a record with the same past, and with no repair under way. v may be nil.
func (r repairRecord) withVerdict(v *verdict) repairRecord {
	return repairRecord{Verdict: v, Repairs: r.Repairs, FalseAlarms: r.FalseAlarms}
}

// recent returns the times that are within incidentWindow of now.
func recent(times []time.Time, now time.Time) []time.Time {
	return slices.DeleteFunc(slices.Clone(times), func(t time.Time) bool { return now.Sub(t).Abs() > incidentWindow })
}

// readRepair reads the file REPAIR. If that file is itself damaged, the record has a verdict that says so.
func (d *DataDir) readRepair() (r repairRecord, err error) {
	content, err := d.readFile(repairName)
	if errors.Is(err, fs.ErrNotExist) {
		return r, nil
	}
	if err == nil {
		err = decodeChecked(content, &r)
	}
	if damage := asDamage(engine.Damaged(d.path(repairName), err), d.dir); damage != nil {
		return repairRecord{Verdict: &damage.verdict}, nil
	}
	return r, err
}

func (d *DataDir) writeRepair(r repairRecord) error {
	if err := d.replaceFile(repairName, encodeChecked(r)); err != nil {
		return fmt.Errorf("member: cannot write %s: %w", d.path(repairName), err)
	}
	return nil
}

// hasRejoined reports whether the directory already belongs to the new member of r.
func (d *DataDir) hasRejoined(r repairRecord) bool {
	v, err := d.readVersion()
	return err == nil && v.identity.MemberID == r.NewID
}

// checkNoVerdict returns a *DamageError if an earlier process has left a verdict that keeps the member from starting.
func (d *DataDir) checkNoVerdict(cfg *Config) error {
	stored, _ := d.readVersion() // The start reports an error.
	r, err := d.readRepair()
	switch v := r.Verdict; {
	case v == nil:
		return err
	case d.hasRejoined(r):
	case v.Harm == harmEmptied && r.NewID == 0 &&
		(stored == nil && cfg.Join && !cfg.AutoRepair || stored != nil && stored.identity.Joined && stored.identity.MemberID != v.OldID):
		// The operator is replacing the member by hand. A join refuses an ID that has served.
	case cfg.ForceNewCluster && d.exists(d.path(startedName)) && (v.Harm != harmEmptied || v.HasStrayWrites) && (v.Harm != harmDamaged || r.NewID != 0):
		// The operator has chosen this member's data over that of the others. The start still examines the files.
	default:
		return &DamageError{verdict: *v}
	}
	return nil
}
