package datadir

import (
	"slices"

	"github.com/pebbledash/pebbledash/storage/history"
)

// The names in a member's directory. They are part of the file format, and should not be changed.
const (
	versionName = "VERSION"
	tempName    = "VERSION.tmp"
	lockName    = "LOCK"
	holderName  = "LOCK.pid"
	originName  = "ORIGIN"
	raiseName   = "RAISE"
	forcedName  = "FORCED"
	peersName   = "PEERS"
	startedName = "STARTED"
	markName    = "SYNCED"
	seenName    = "SEEN"
	repairName  = "REPAIR"
	walDirName  = "WALDIR"
	arrivalName = "ARRIVAL"
	movingName  = "MOVING"
	PurgedName  = "PURGED"

	restoresName = "RESTORES"

	StateName        = "state"
	LogFilesName     = "raft"
	TempLogFilesName = "raft.tmp"
	logName          = "log"
	HistoryName      = "history"
	CheckpointsName  = "checkpoints"
	DamagedName      = "damaged"
	StrayName        = "stray"

	// etcd needs directories of these names, so files there keep it from starting by mistake.
	snapName = "snap"
	walName  = "wal"

	// storage/convert prepares the way back to etcd in RevertingName. The other two hold files that must be put in place.
	RevertingName = "reverting"
	RevertedName  = "reverted"
	ConvertedName = "converted"

	// LostAndFound exists at the root of a file system.
	LostAndFound = "lost+found"
)

// The names in --data-dir itself.
const (
	// FolderName is the folder in which both etcd and Pebbledash keep a member's files.
	FolderName = "member"
	// FixturesName holds self-signed certificates, as in etcd. It may exist before the directory is initialized.
	FixturesName = "fixtures"
	// RequestName is an empty file that stands for --force-new-cluster at the next start.
	RequestName = "RECOVER"
)

// A role says what a name belongs to. Roles can be combined.
type role int

const (
	// A storeDir holds the data of a store, and a storeFile describes it. A repair sets both aside.
	storeDir role = 1 << iota
	storeFile
	// A keeper stays with the directory from one store to the next.
	keeper
	// A transient is needed only by the process that made it.
	transient
	// A bystander is known, but says nothing about the store.
	bystander
)

// namesOf returns all names with one of the roles. VERSION comes last, so a move is complete once it has arrived.
func namesOf(roles role) (names []string) {
	for _, row := range []struct {
		role  role
		names []string
	}{
		{storeDir, []string{StateName, LogFilesName, logName, HistoryName, HistoryName + history.DamagedSuffix, CheckpointsName}},
		{keeper, []string{repairName, restoresName, walDirName, DamagedName, StrayName}},
		{transient, []string{tempName, lockName, holderName, TempLogFilesName}},
		{bystander, []string{snapName, walName, signpostName, LostAndFound, FixturesName, RequestName}},
		{storeFile, []string{originName, raiseName, forcedName, peersName, PurgedName, arrivalName, seenName, markName, startedName, versionName}},
	} {
		if row.role&roles != 0 {
			names = append(names, row.names...)
		}
	}
	return names
}

func hasRole(name string, roles role) bool { return slices.Contains(namesOf(roles), name) }

// OwnNames returns every name that a member or a restore creates in a directory of either layout.
func OwnNames() []string { return append(namesOf(^bystander), FolderName) }
