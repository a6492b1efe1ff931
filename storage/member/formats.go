package member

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
	"github.com/pebbledash/pebbledash/storage/internal/notify"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// The sequencer raises the format level in three steps, so that an older binary never encounters a newer format:
//
//  1. Every member, including learners, must report the newest level that it can read, or the level that it holds.
//  2. Every member writes the new level to its VERSION file. From then on the member cannot be downgraded.
//  3. The sequencer updates formatsTable. A member that has applied the update writes the new formats.
//
// Membership changes are blocked during steps 2 and 3, so that no member misses step 2. Backups omit formatsTable, so a
// restored cluster starts again at the first level.

// formatsTable stores the format level, in decimal, under the key formatsLevelKey. A missing row means
// group.FirstFormats. The strings below are part of the file format, and should not be changed.
const (
	formatsTable    = "formats"
	formatsLevelKey = "level"
)

// formats tracks and raises the cluster's format level.
type formats struct {
	*env
	backend    *backend
	network    *network
	seq        *sequencerLink
	membership *membership
	records    *records
	writes     *writePath
	reconfig   *reconfig

	// applied is the format level recorded in this member's replica of core.
	applied atomic.Int64
	// loaded is notified whenever the level has been read, or a snapshot has replaced a group's rows.
	loaded notify.Notifier
	// persistMu serializes changes to the data directory's format level.
	persistMu sync.Mutex
}

// Formats returns the cluster's format level, as last applied on this member. A stale result is safe, because levels
// only rise.
func (m *Member) Formats() group.Formats { return m.formats.level() }

func (fm *formats) level() group.Formats { return group.Formats(fm.applied.Load()) }

// load reads formatsTable from this member's replica of core.
func (fm *formats) load() error {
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
		for _, s := range fm.backend.stores() {
			s.EnableHeadRows()
		}
	}
	fm.applied.Store(int64(level))
	fm.loaded.Notify()
	return nil
}

func (fm *formats) stored() (group.Formats, error) {
	_, rows, err := fm.records.read(formatsTable)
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
func (fm *formats) persistLevel(level group.Formats) error {
	fm.persistMu.Lock()
	defer fm.persistMu.Unlock()
	if err := fm.backend.dir.RaiseFormats(level); err != nil {
		return fmt.Errorf("member: %w", err)
	}
	return nil
}

// ceiling returns the highest format level to which this member agrees.
func (fm *formats) ceiling() group.Formats {
	if !fm.cfg.HoldFormat {
		return fm.cfg.Formats
	}
	fm.persistMu.Lock()
	defer fm.persistMu.Unlock()
	return fm.backend.dir.Formats()
}

// raise keeps trying to raise the cluster's format level to Config.Formats. It acts only while this member is the
// sequencer.
func (fm *formats) raise(ctx context.Context) {
	if fm.cfg.HoldFormat {
		fm.cfg.Logger.Info("holding the format and the layout; to finish an upgrade, restart without --hold-format",
			"formats", fm.ceiling(), "newest_formats", fm.cfg.Formats)
	}
	for fm.level() < fm.cfg.Formats {
		seqChanged, membersChanged := fm.seq.changed.Wait(), fm.membership.changed.Wait()
		if fm.seq.isLocal.Load() {
			if err := fm.maybeRaise(ctx); err != nil {
				fm.cfg.Logger.Debug("cannot switch to a newer data format yet", "formats", fm.level(), "error", err)
			}
		}
		if fm.awaitEither(ctx, seqChanged, membersChanged, fm.cfg.electionTimeout()) != nil {
			return
		}
	}
}

// maybeRaise raises the cluster's data format level to the newest one that all members can read.
func (fm *formats) maybeRaise(ctx context.Context) error {
	level := fm.cfg.Formats
	for _, i := range fm.membership.list() {
		peerLevel, err := fm.ask(ctx, i.ID, 0)
		if err != nil {
			return fmt.Errorf("member %s: %w", FormatID(i.ID), err)
		}
		level = min(level, peerLevel)
	}
	if level <= fm.level() {
		return fmt.Errorf("cannot raise the format level: at least one member supports only levels up to %d", level)
	}
	if err := fm.reconfig.begin(ctx); err != nil {
		return err
	}
	defer fm.reconfig.end()
	for _, i := range fm.membership.list() {
		if _, err := fm.ask(ctx, i.ID, level); err != nil {
			return fmt.Errorf("member %s did not confirm the switch to the newer data format: %w", FormatID(i.ID), err)
		}
	}
	version, _, err := fm.records.get(formatsTable)
	if err != nil || level <= fm.level() {
		return err
	}
	row := []byte(strconv.Itoa(int(level)))
	_, err = fm.writes.writeRecords(ctx, formatsTable, version, []mvcc.RecordWrite{{Key: formatsLevelKey, Value: row}})
	if err == nil {
		fm.cfg.Logger.Info("all members support a newer format level; using it from now on", "formats", level)
	}
	return err
}

// ask returns the newest format level to which a member agrees. If newLevel is not 0, that member also records newLevel
// in its data directory.
func (fm *formats) ask(ctx context.Context, id uint64, newLevel group.Formats) (group.Formats, error) {
	payload := binary.AppendUvarint(nil, uint64(newLevel))
	if id == fm.id.MemberID {
		_, err := fm.serve(payload)
		return fm.ceiling(), err
	}
	if fm.network.peers == nil {
		return 0, group.ErrNoLeader
	}
	ctx, cancel := context.WithTimeoutCause(ctx, fm.cfg.electionTimeout(), group.ErrTimeout)
	defer cancel()
	reply, err := fm.network.callMember(ctx, id, methodFormats, payload)
	if err != nil {
		return 0, err
	}
	peerLevel, n := binary.Uvarint(reply)
	if n <= 0 {
		return 0, errors.New("member: cannot decode the format level in another member's answer")
	}
	return group.Formats(peerLevel), nil
}

// FormatsOf asks another member for the newest format level that it can read, even if it holds an older one.
func (m *Member) FormatsOf(ctx context.Context, id uint64) (group.Formats, error) {
	ctx, cancel := m.withRequestTimeout(ctx)
	defer cancel()
	reply, err := m.network.callMember(ctx, id, methodFormats, []byte{0})
	level, n := binary.Uvarint(reply)
	if n > 0 && n < len(reply) {
		level, _ = binary.Uvarint(reply[n:])
	}
	return group.Formats(level), err
}

// serve handles the sequencer's request about formats. If the payload announces a new format level, serve records it in
// the data directory. The reply is this member's ceiling, and then the newest level that it can read.
func (fm *formats) serve(payload []byte) ([]byte, error) {
	newLevel, n := binary.Uvarint(payload)
	if n <= 0 {
		return nil, errors.New("member: cannot decode the format level in the request")
	}
	if fm.cfg.HoldFormat && group.Formats(newLevel) > fm.ceiling() {
		return nil, errors.New("member: this member runs with --hold-format")
	}
	if err := fm.persistLevel(group.Formats(newLevel)); err != nil {
		return nil, err
	}
	return binary.AppendUvarint(binary.AppendUvarint(nil, uint64(fm.ceiling())), uint64(fm.cfg.Formats)), nil
}

// checkJoiner refuses a joining member that cannot read the cluster's formats.
func (fm *formats) checkJoiner(ctx context.Context, peerLevel group.Formats) error {
	level := fm.level()
	if _, _, err := fm.records.getLatest(ctx, formatsTable); err == nil {
		level = fm.level()
	}
	return checkCanRead(peerLevel, level)
}

func checkCanRead(peerLevel, level group.Formats) error {
	if peerLevel < level {
		return fmt.Errorf("the cluster uses data format %d, but this binary supports only formats up to %d; upgrade "+
			"this member to the same version as the others", level, peerLevel)
	}
	return nil
}

// limits returns how much one request may change at the cluster's format level.
func (fm *formats) limits() evaluate.Limits {
	l := group.Limits(fm.level())
	if l.MaxListedKeys > 0 && fm.cfg.MaxListedKeys > 0 {
		l.MaxListedKeys = fm.cfg.MaxListedKeys
	}
	return l
}
