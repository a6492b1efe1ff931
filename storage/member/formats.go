package member

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"strconv"

	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// The level of formats that may be written (group.Formats) is a record of core. The
// sequencer raises it in three steps, none of which a member of an older version survives
// in ignorance:
//
//  1. Every member, learners too, answers which level it reads. One that is away, or does
//     not know the question, keeps the level where it is.
//  2. Every member binds its data directory to the new level: a binary that does not read
//     that refuses the directory from then on. Until here any member may go back to the
//     version that it had.
//  3. The record is written. Whoever has applied it writes the new formats.
//
// No member comes between 2 and 3, because changes of the members wait. Who comes later
// says what it reads before it is told whose cluster it joins, and is refused if that is
// not enough (serveJoin). A backup does not have the record: the cluster that is made of it
// begins anew.

// formatsTable has one row, formatsLevel, with the level in decimal. Without it the level
// is group.FirstFormats. Part of the file format, and should not be changed.
const (
	formatsTable = "formats"
	formatsLevel = "level"
)

// Formats returns the level of formats that every member reads, as far as is known here:
// it may be a newer one already, and is never an older one.
func (m *Member) Formats() group.Formats { return group.Formats(m.formats.Load()) }

// lookAtFormats follows formatsTable as core has it applied here.
func (m *Member) lookAtFormats() error {
	level, err := m.storedFormats()
	if err != nil {
		return err
	}
	// All members were bound before the record was written. One that has joined by the word
	// of a member that lagged may not be.
	if err := m.bindFormats(level); err != nil {
		return err
	}
	m.formats.Store(int64(level))
	return nil
}

func (m *Member) storedFormats() (group.Formats, error) {
	_, rows, err := m.readRecords(formatsTable)
	if err != nil {
		return 0, err
	}
	row, ok := rows[formatsLevel]
	if !ok {
		return group.FirstFormats, nil
	}
	level, err := strconv.Atoi(string(row))
	if err != nil {
		return 0, fmt.Errorf("member: bad level of formats: %w", err)
	}
	return group.Formats(level), nil
}

// bindFormats has the data directory refuse every binary that does not read a level.
func (m *Member) bindFormats(level group.Formats) error {
	m.binding.Lock()
	defer m.binding.Unlock()
	if err := m.dir.Raise(level); err != nil {
		return fmt.Errorf("member: %w", err)
	}
	return nil
}

// raiseFormats raises the level while this member is the sequencer, as soon as all members read a
// newer one, until it is the newest that this member reads.
func (m *Member) raiseFormats(ctx context.Context) {
	for m.Formats() < m.cfg.Formats {
		news, changed := m.news.wait(), m.cluster.changed.wait()
		if m.isSequencer.Load() {
			if err := m.maybeRaiseFormats(ctx); err != nil {
				m.cfg.Logger.Debug("the level of formats stays", "formats", m.Formats(), "error", err)
			}
		}
		timer := m.cfg.Clock.NewTimer(m.cfg.electionTimeout())
		select {
		case <-ctx.Done():
		case <-news:
		case <-changed:
		case <-timer.C():
		}
		timer.Stop()
		if ctx.Err() != nil {
			return
		}
	}
}

// maybeRaiseFormats raises the level if all members read a newer one.
func (m *Member) maybeRaiseFormats(ctx context.Context) error {
	level := m.cfg.Formats
	for _, i := range m.Members() {
		theirs, err := m.askFormats(ctx, i.ID, 0)
		if err != nil {
			return fmt.Errorf("member %s: %w", FormatID(i.ID), err)
		}
		level = min(level, theirs)
	}
	if level <= m.Formats() {
		return fmt.Errorf("a member reads formats only up to level %d", level)
	}
	if err := m.beginChange(ctx); err != nil {
		return err
	}
	defer m.endChange()
	for _, i := range m.Members() {
		if _, err := m.askFormats(ctx, i.ID, level); err != nil {
			return fmt.Errorf("member %s: %w", FormatID(i.ID), err)
		}
	}
	version, _, err := m.Records(formatsTable)
	if err != nil || level <= m.Formats() {
		return err
	}
	row := []byte(strconv.Itoa(int(level)))
	_, err = m.WriteRecords(ctx, formatsTable, version, []mvcc.RecordWrite{{Key: formatsLevel, Value: row}})
	if err == nil {
		m.cfg.Logger.Info("all members read newer formats, which are written from now on", "formats", level)
	}
	return err
}

// askFormats asks a member which level it reads, and to bind itself to one if that is not 0.
func (m *Member) askFormats(ctx context.Context, id uint64, bind group.Formats) (group.Formats, error) {
	payload := binary.AppendUvarint(nil, uint64(bind))
	if id == m.id.MemberID {
		_, err := m.serveFormats(payload)
		return m.cfg.Formats, err
	}
	if m.peers == nil {
		return 0, group.ErrNoLeader
	}
	ctx, cancel := context.WithTimeoutCause(ctx, m.cfg.electionTimeout(), group.ErrTimeout)
	defer cancel()
	reply, err := m.callMember(ctx, id, methodFormats, payload)
	if err != nil {
		return 0, err
	}
	theirs, n := binary.Uvarint(reply)
	if n <= 0 {
		return 0, errors.New("member: bad answer to which formats are read")
	}
	return group.Formats(theirs), nil
}

// serveFormats answers askFormats; any member does.
func (m *Member) serveFormats(payload []byte) ([]byte, error) {
	bind, n := binary.Uvarint(payload)
	if n <= 0 {
		return nil, errors.New("member: bad question which formats are read")
	}
	if err := m.bindFormats(group.Formats(bind)); err != nil {
		return nil, err
	}
	return binary.AppendUvarint(nil, uint64(m.cfg.Formats)), nil
}

// checkFormats refuses a member that is about to join and reads too little.
func (m *Member) checkFormats(ctx context.Context, theirs group.Formats) error {
	level := m.Formats()
	if _, _, err := m.RecordsNow(ctx, formatsTable); err == nil {
		level = m.Formats()
	}
	if theirs < level {
		return fmt.Errorf("the members of the cluster write formats of level %d, and this version reads them up to level %d: start one that is as new as theirs", level, theirs)
	}
	return nil
}
