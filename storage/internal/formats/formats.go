package formats

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"sync/atomic"

	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/internal/datadir"
	"github.com/pebbledash/pebbledash/storage/internal/identity"
	"github.com/pebbledash/pebbledash/storage/internal/link"
	"github.com/pebbledash/pebbledash/storage/internal/membership"
	"github.com/pebbledash/pebbledash/storage/internal/node"
	"github.com/pebbledash/pebbledash/storage/internal/notify"
	"github.com/pebbledash/pebbledash/storage/internal/peerapi"
	"github.com/pebbledash/pebbledash/storage/internal/records"
	"github.com/pebbledash/pebbledash/storage/internal/replica"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// The sequencer raises the format level in three steps, so that an older binary never encounters a newer format:
//
//  1. Every member, including learners, must report the newest level that it can read, or the level that it holds.
//  2. Every member writes the new level to its VERSION file. From then on the member cannot be downgraded.
//  3. The sequencer updates Table. A member that has applied the update writes the new formats.
//
// Membership changes are blocked during steps 2 and 3, so that no member misses step 2. Backups omit Table, so a
// restored cluster starts again at the first level.

// Table stores the format level, in decimal, under the key formatsLevelKey. A missing row means
// group.FirstFormats. The strings below are part of the file format, and should not be changed.
const (
	Table           = "formats"
	formatsLevelKey = "level"
)

// Tracker tracks and raises the cluster's format level.
type Tracker struct {
	*node.Env
	Replicas *replica.Set
	Network  *link.Network
	Seq      *link.Sequencer
	Roster   *membership.Roster
	Records  *records.Cache
	Reconfig *membership.Reconfig
	// Dir is set before the first use.
	Dir *datadir.Dir
	// ReadIndex waits until this member has applied all acknowledged writes.
	ReadIndex func(context.Context) (int64, error)
	// WriteRecords changes a table, provided that it has the given version.
	WriteRecords func(ctx context.Context, table string, version int64, writes []mvcc.RecordWrite) (int64, error)
	// Newest is the newest format level that this member can read.
	Newest group.Formats
	// These settings are those of member.Config.
	HoldFormat    bool
	MaxListedKeys int

	// applied is the format level recorded in this member's replica of core.
	applied atomic.Int64
	// Loaded is notified whenever the level has been read, or a snapshot has replaced a group's rows.
	Loaded notify.Notifier
	// persistMu serializes changes to the data directory's format level.
	persistMu sync.Mutex
}

// Level returns the cluster's format level, as last applied on this member. A stale result is safe, because levels
// only rise.
func (fm *Tracker) Level() group.Formats { return group.Formats(fm.applied.Load()) }

// Load reads Table from this member's replica of core.
func (fm *Tracker) Load() error {
	level, err := fm.stored()
	if err != nil {
		return err
	}
	// Record the cluster's format level in the data directory. The directory can have a lower level if this member
	// joined through a lagging peer.
	if err := fm.persistLevel(level); err != nil {
		return err
	}
	if level >= group.HeadFormats {
		for _, s := range fm.Replicas.Stores() {
			s.EnableHeadRows()
		}
	}
	fm.applied.Store(int64(level))
	fm.Loaded.Notify()
	return nil
}

func (fm *Tracker) stored() (group.Formats, error) {
	_, rows, err := fm.Records.Read(Table)
	if err != nil {
		return 0, err
	}
	row, ok := rows[formatsLevelKey]
	if !ok {
		return group.FirstFormats, nil
	}
	level, err := strconv.Atoi(string(row))
	if err != nil {
		return 0, fmt.Errorf("member: invalid format level: %w", err)
	}
	return group.Formats(level), nil
}

// persistLevel records the format level in the data directory.
func (fm *Tracker) persistLevel(level group.Formats) error {
	fm.persistMu.Lock()
	defer fm.persistMu.Unlock()
	if err := fm.Dir.RaiseFormats(level); err != nil {
		return fmt.Errorf("member: %w", err)
	}
	return nil
}

// ceiling returns the highest format level to which this member agrees.
func (fm *Tracker) ceiling() group.Formats {
	if !fm.HoldFormat {
		return fm.Newest
	}
	fm.persistMu.Lock()
	defer fm.persistMu.Unlock()
	return fm.Dir.Formats()
}

// Raise keeps trying to raise the cluster's format level to Newest. It acts only while this member is the
// sequencer.
func (fm *Tracker) Raise(ctx context.Context) {
	if fm.HoldFormat {
		fm.Logger.Info("holding the format and the layout; to finish an upgrade, restart without --hold-format",
			"formats", fm.ceiling(), "newest_formats", fm.Newest)
	}
	for fm.Level() < fm.Newest {
		seqChanged, membersChanged := fm.Seq.Changed.Wait(), fm.Roster.Changed.Wait()
		if fm.Seq.IsLocal.Load() {
			if err := fm.MaybeRaise(ctx); err != nil {
				fm.Logger.Debug("cannot switch to a newer data format yet", "formats", fm.Level(), "error", err)
			}
		}
		if fm.AwaitEither(ctx, seqChanged, membersChanged, fm.ElectionTimeout()) != nil {
			return
		}
	}
}

// MaybeRaise raises the cluster's data format level to the newest one that all members can read.
func (fm *Tracker) MaybeRaise(ctx context.Context) error {
	level := fm.Newest
	for _, i := range fm.Roster.List() {
		peerLevel, err := fm.ask(ctx, i.ID, 0)
		if err != nil {
			return fmt.Errorf("member %s: %w", identity.FormatID(i.ID), err)
		}
		level = min(level, peerLevel)
	}
	if level <= fm.Level() {
		return fmt.Errorf("cannot raise the format level: at least one member supports only levels up to %d", level)
	}
	if err := fm.Reconfig.Begin(ctx); err != nil {
		return err
	}
	defer fm.Reconfig.End()
	for _, i := range fm.Roster.List() {
		if _, err := fm.ask(ctx, i.ID, level); err != nil {
			return fmt.Errorf("member %s did not confirm the switch to the newer data format: %w", identity.FormatID(i.ID), err)
		}
	}
	version, _, err := fm.Records.Get(Table)
	if err != nil || level <= fm.Level() {
		return err
	}
	row := []byte(strconv.Itoa(int(level)))
	_, err = fm.WriteRecords(ctx, Table, version, []mvcc.RecordWrite{{Key: formatsLevelKey, Value: row}})
	if err == nil {
		fm.Logger.Info("all members support a newer format level; using it from now on", "formats", level)
	}
	return err
}

// ask returns the newest format level to which a member agrees. If newLevel is not 0, that member also records newLevel
// in its data directory.
func (fm *Tracker) ask(ctx context.Context, id uint64, newLevel group.Formats) (group.Formats, error) {
	payload := binary.AppendUvarint(nil, uint64(newLevel))
	if id == fm.ID.MemberID {
		_, err := fm.Serve(payload)
		return fm.ceiling(), err
	}
	if fm.Network.Peers == nil {
		return 0, group.ErrNoLeader
	}
	ctx, cancel := context.WithTimeoutCause(ctx, fm.ElectionTimeout(), group.ErrTimeout)
	defer cancel()
	reply, err := fm.Network.CallMember(ctx, id, peerapi.MethodFormats, payload)
	if err != nil {
		return 0, err
	}
	peerLevel, n := binary.Uvarint(reply)
	if n <= 0 {
		return 0, errors.New("member: cannot decode the format level in another member's answer")
	}
	return group.Formats(peerLevel), nil
}

// NewestOf asks another member for the newest format level that it can read, even if it holds an older one.
func (fm *Tracker) NewestOf(ctx context.Context, id uint64) (group.Formats, error) {
	ctx, cancel := fm.WithRequestTimeout(ctx)
	defer cancel()
	reply, err := fm.Network.CallMember(ctx, id, peerapi.MethodFormats, []byte{0})
	level, n := binary.Uvarint(reply)
	if n > 0 && n < len(reply) {
		level, _ = binary.Uvarint(reply[n:])
	}
	return group.Formats(level), err
}

// Serve handles the sequencer's request about formats. If the payload announces a new format level, serve records it in
// the data directory. The reply is this member's ceiling, and then the newest level that it can read.
func (fm *Tracker) Serve(payload []byte) ([]byte, error) {
	newLevel, n := binary.Uvarint(payload)
	if n <= 0 {
		return nil, errors.New("member: cannot decode the format level in the request")
	}
	if fm.HoldFormat && group.Formats(newLevel) > fm.ceiling() {
		return nil, errors.New("member: this member runs with --hold-format")
	}
	if err := fm.persistLevel(group.Formats(newLevel)); err != nil {
		return nil, err
	}
	return binary.AppendUvarint(binary.AppendUvarint(nil, uint64(fm.ceiling())), uint64(fm.Newest)), nil
}

// CheckJoiner refuses a joining member that cannot read the cluster's formats.
func (fm *Tracker) CheckJoiner(ctx context.Context, peerLevel group.Formats) error {
	level := fm.Level()
	if _, _, err := fm.Records.GetLatest(ctx, Table); err == nil {
		level = fm.Level()
	}
	return CheckCanRead(peerLevel, level)
}

// CheckCanRead returns an error if a member that reads formats up to peerLevel cannot read the cluster's level.
func CheckCanRead(peerLevel, level group.Formats) error {
	if peerLevel < level {
		return fmt.Errorf("the cluster uses data format %d, but this binary supports only formats up to %d; upgrade "+
			"this member to the same version as the others", level, peerLevel)
	}
	return nil
}

// Limits returns how much one request may change at the cluster's format level.
func (fm *Tracker) Limits() evaluate.Limits {
	l := group.Limits(fm.Level())
	if l.MaxListedKeys > 0 && fm.MaxListedKeys > 0 {
		l.MaxListedKeys = fm.MaxListedKeys
	}
	return l
}
