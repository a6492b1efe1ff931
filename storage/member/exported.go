package member

import (
	"context"
	"io"
	"net"
	"net/url"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/internal/bootstrap"
	"github.com/pebbledash/pebbledash/storage/internal/checksum"
	"github.com/pebbledash/pebbledash/storage/internal/datadir"
	"github.com/pebbledash/pebbledash/storage/internal/export"
	"github.com/pebbledash/pebbledash/storage/internal/guard"
	"github.com/pebbledash/pebbledash/storage/internal/health"
	"github.com/pebbledash/pebbledash/storage/internal/identity"
	"github.com/pebbledash/pebbledash/storage/internal/leasing"
	"github.com/pebbledash/pebbledash/storage/internal/membership"
	"github.com/pebbledash/pebbledash/storage/internal/peerapi"
	"github.com/pebbledash/pebbledash/storage/internal/records"
	"github.com/pebbledash/pebbledash/storage/internal/retention"
	"github.com/pebbledash/pebbledash/storage/internal/startup"
	"github.com/pebbledash/pebbledash/storage/internal/statedb"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// The program reaches the packages below storage/internal through these names.

// Identity is [identity.Identity].
type Identity = identity.Identity

// Info is [identity.Info].
type Info = identity.Info

// InitialMember is [identity.InitialMember].
type InitialMember = identity.InitialMember

// InitialCluster is [identity.InitialCluster].
type InitialCluster = identity.InitialCluster

// Resolver is [identity.Resolver].
type Resolver = identity.Resolver

// DataDir is [datadir.Dir].
type DataDir = datadir.Dir

// DataDirConfig is [datadir.Config].
type DataDirConfig = datadir.Config

// DamageError is [datadir.DamageError].
type DamageError = datadir.DamageError

// RepairStep is [peerapi.RepairStep].
type RepairStep = peerapi.RepairStep

// RepairStatus is [peerapi.RepairStatus].
type RepairStatus = peerapi.RepairStatus

// RestoreConfig is [bootstrap.RestoreConfig].
type RestoreConfig = bootstrap.RestoreConfig

// RestoreResult is [bootstrap.RestoreResult].
type RestoreResult = bootstrap.RestoreResult

// Succession is [bootstrap.Succession].
type Succession = bootstrap.Succession

// BackupFiles is [bootstrap.BackupFiles].
type BackupFiles = bootstrap.BackupFiles

// Comparison is [checksum.Comparison].
type Comparison = checksum.Comparison

// HashResult is [checksum.HashResult].
type HashResult = checksum.HashResult

// Checkpoint is [export.Checkpoint].
type Checkpoint = export.Checkpoint

// CheckpointFile is [export.CheckpointFile].
type CheckpointFile = export.CheckpointFile

// Check is [health.Check].
type Check = health.Check

// LeaseInfo is [leasing.LeaseInfo].
type LeaseInfo = leasing.LeaseInfo

// InfoRows is [membership.InfoRows].
type InfoRows = membership.InfoRows

// HistoryConfig is [retention.HistoryConfig].
type HistoryConfig = retention.HistoryConfig

// PastVersion is [retention.PastVersion].
type PastVersion = retention.PastVersion

// RecordedPurge is [retention.RecordedPurge].
type RecordedPurge = retention.RecordedPurge

// PurgeProgress is [retention.PurgeProgress].
type PurgeProgress = retention.PurgeProgress

// HistoryGap is [retention.Gap].
type HistoryGap = retention.Gap

// VersionsHead is [retention.VersionsHead].
type VersionsHead = retention.VersionsHead

// VersionsRequest is [retention.VersionsRequest].
type VersionsRequest = retention.VersionsRequest

// Moment is [retention.Moment].
type Moment = retention.Moment

// The table that describes a migration, and its row. See [records.MigrationTable].
const (
	MigrationTable = records.MigrationTable
	MigrationOn    = records.MigrationOn
)

// The names and modes in --data-dir.
const (
	FolderName   = datadir.FolderName
	FixturesName = datadir.FixturesName
	RequestName  = datadir.RequestName
	OthersMode   = datadir.OthersMode
)

// The steps of a repair.
const (
	NoRepair       = peerapi.NoRepair
	RepairChecking = peerapi.RepairChecking
	RepairWaiting  = peerapi.RepairWaiting
	RepairCopying  = peerapi.RepairCopying
)

var (
	// ErrLocked means that another process has the data directory open.
	ErrLocked = datadir.ErrLocked
	// ErrReplaced means that another directory has taken the place of the open one.
	ErrReplaced = datadir.ErrReplaced
	// ErrNoPeers means that the files of a cluster's only member are damaged.
	ErrNoPeers = startup.ErrNoPeers
	// ErrRestart asks for a new process, which goes on with a repair or a conversion.
	ErrRestart = bootstrap.ErrRestart
	// ErrRepeated means that a directory already belongs to the restore that was asked for.
	ErrRepeated = bootstrap.ErrRepeated
)

// The errors of backups, membership changes, writes and the history.
var (
	ErrDiverged          = export.ErrDiverged
	ErrIncompleteCopy    = export.ErrIncompleteCopy
	ErrTooManyBackups    = export.ErrTooManyBackups
	ErrUnwritable        = statedb.ErrUnwritable
	ErrCorruptAlarm      = peerapi.ErrCorruptAlarm
	ErrLearnerNotReady   = peerapi.ErrLearnerNotReady
	ErrMemberExists      = peerapi.ErrMemberExists
	ErrMemberNotFound    = peerapi.ErrMemberNotFound
	ErrNotEnoughStarted  = peerapi.ErrNotEnoughStarted
	ErrNotLearner        = peerapi.ErrNotLearner
	ErrPeerURLExists     = peerapi.ErrPeerURLExists
	ErrRemoved           = peerapi.ErrRemoved
	ErrTooManyLearners   = peerapi.ErrTooManyLearners
	ErrUnhealthy         = peerapi.ErrUnhealthy
	ErrFromAfterTo       = retention.ErrFromAfterTo
	ErrNoTimestamps      = retention.ErrNoTimestamps
	ErrPurgeWhileCopying = retention.ErrPurgeWhileCopying
	ErrTooManyPurges     = retention.ErrTooManyPurges
	ErrVersionsDropped   = retention.ErrVersionsDropped
)

// WriteSnapshot calls [export.WriteSnapshot].
func WriteSnapshot(ctx context.Context, view *mvcc.View, begin func(size int64) io.Writer) error {
	return export.WriteSnapshot(ctx, view, begin)
}

// StoredMembers calls [membership.StoredMembers].
func StoredMembers(core InfoRows) (members []Info, removed []uint64, err error) {
	return membership.StoredMembers(core)
}

// ClusterID calls [identity.ClusterID].
func ClusterID(members []uint64) uint64 { return identity.ClusterID(members) }

// FormatID calls [identity.FormatID].
func FormatID(id uint64) string { return identity.FormatID(id) }

// FormatPeerURLs calls [identity.FormatPeerURLs].
func FormatPeerURLs(name string, urls []string) string { return identity.FormatPeerURLs(name, urls) }

// ParseInitialCluster calls [identity.ParseInitialCluster].
func ParseInitialCluster(value, token string) (InitialCluster, error) {
	return identity.ParseInitialCluster(value, token)
}

// ParseURL calls [identity.ParseURL].
func ParseURL(s string) (*url.URL, error) { return identity.ParseURL(s) }

// IsLocalURL calls [identity.IsLocalURL].
func IsLocalURL(u url.URL) bool { return identity.IsLocalURL(u) }

// ParseURLs calls [identity.ParseURLs].
func ParseURLs(urls []string) ([]string, error) { return identity.ParseURLs(urls) }

// ResolveTCP calls [identity.ResolveTCP].
func ResolveTCP(ctx context.Context, hostPort string) (string, error) {
	return identity.ResolveTCP(ctx, hostPort)
}

// ResolveTCPWith calls [identity.ResolveTCPWith].
func ResolveTCPWith(ctx context.Context, resolver *net.Resolver, hostPort string) (string, error) {
	return identity.ResolveTCPWith(ctx, resolver, hostPort)
}

// OpenDataDir calls [datadir.Open].
func OpenDataDir(cfg DataDirConfig) (*DataDir, error) { return datadir.Open(cfg) }

// OpenForInspection calls [datadir.OpenForInspection].
func OpenForInspection(cfg DataDirConfig) (*DataDir, error) { return datadir.OpenForInspection(cfg) }

// OpenForSalvage calls [datadir.OpenForSalvage].
func OpenForSalvage(cfg DataDirConfig) (*DataDir, error) { return datadir.OpenForSalvage(cfg) }

// FilesDir calls [datadir.FilesDir].
func FilesDir(dataDir string) string { return datadir.FilesDir(engine.OSFS(), dataDir) }

// HoldsEtcd calls [datadir.HoldsEtcd].
func HoldsEtcd(dataDir string) bool { return datadir.HoldsEtcd(engine.OSFS(), dataDir) }

// CheckOneStore calls [datadir.CheckOneStore].
func CheckOneStore(dataDir string) error { return datadir.CheckOneStore(engine.OSFS(), dataDir) }

// MakePrivate calls [datadir.MakePrivate].
func MakePrivate(dir string) error { return datadir.MakePrivate(dir) }

// Restore calls [bootstrap.Restore].
func Restore(ctx context.Context, cfg RestoreConfig) (RestoreResult, error) {
	return bootstrap.Restore(ctx, cfg)
}

// BeginSuccession calls [bootstrap.BeginSuccession] for the stopped member that cfg describes.
func BeginSuccession(ctx context.Context, cfg Config, id string, isJoining bool, peers []string) (*Succession, error) {
	place := cfg.dataDirConfig()
	cfg.complete()
	return bootstrap.BeginSuccession(ctx, bootstrap.SuccessionConfig{
		Dir: place, Claim: *cfg.claim(), Client: cfg.client(), ID: id, IsJoining: isJoining, Peers: peers, Now: cfg.Clock.Now(),
	})
}

// RegisterRepairStep calls [guard.RegisterRepairStep].
func RegisterRepairStep(reg prometheus.Registerer, status func() RepairStatus) {
	guard.RegisterRepairStep(reg, status)
}

// HoldsMember reports whether --data-dir belongs to a member, even a damaged one or one of etcd. If not, it returns an
// error unless a new member could use the directory. A missing directory is fine.
func HoldsMember(dataDir string) (bool, error) {
	facts := datadir.Survey(DataDirConfig{DataDir: dataDir})
	if facts.IsUsed() || (facts.HasStarted && facts.Obstacle != nil) {
		return true, nil
	}
	return false, facts.Obstacle
}

// HasPeers reports whether the member in a data directory is known to have had others beside it when it last ran.
func HasPeers(dataDir string) bool {
	return len(datadir.Survey(DataDirConfig{DataDir: dataDir}).Peers.Value) > 0
}
