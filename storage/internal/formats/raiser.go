package formats

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"strconv"

	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/internal/identity"
	"github.com/pebbledash/pebbledash/storage/internal/link"
	"github.com/pebbledash/pebbledash/storage/internal/membership"
	"github.com/pebbledash/pebbledash/storage/internal/node"
	"github.com/pebbledash/pebbledash/storage/internal/peerapi"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// The sequencer raises the format level in three steps, so that an older binary never encounters a newer format:
//
//  1. Every member, including learners, must report the newest level that it can read, or the level that it holds.
//  2. Every member writes the new level to its VERSION file. From then on the member cannot be downgraded.
//  3. The sequencer updates Table. A member that has applied the update writes the new formats.
//
// Membership changes are blocked during steps 2 and 3, so that no member misses step 2. Backups omit Table, so the
// members of a restored cluster agree anew.

// A WriteFunc changes a table of records, provided that it has the given version.
type WriteFunc func(ctx context.Context, table string, version int64, writes []mvcc.RecordWrite) (int64, error)

// A Raiser agrees on the format level with the other members.
type Raiser struct {
	env          *node.Env
	tracker      *Tracker
	network      *link.Network
	seq          *link.Sequencer
	roster       *membership.Roster
	reconfig     *membership.Reconfig
	writeRecords WriteFunc
}

// NewRaiser returns a Raiser for the level of tracker. The caller must run [Raiser.Raise].
func NewRaiser(
	tracker *Tracker, network *link.Network, seq *link.Sequencer, roster *membership.Roster, reconfig *membership.Reconfig, write WriteFunc,
) *Raiser {
	return &Raiser{env: tracker.env, tracker: tracker, network: network, seq: seq, roster: roster, reconfig: reconfig, writeRecords: write}
}

// Raise keeps trying to raise the cluster's format level to Newest. It acts only while this member is the
// sequencer.
func (r *Raiser) Raise(ctx context.Context) {
	if r.tracker.cfg.HoldFormat {
		r.env.Logger.Info("holding the format and the layout; to finish an upgrade, restart without --hold-format",
			"formats", r.tracker.ceiling(), "newest_formats", r.tracker.cfg.Newest)
	}
	for !r.tracker.IsNewest() {
		seqChanged := r.seq.Changed()
		membersChanged := r.roster.Changed()
		if r.seq.IsLocal() {
			if err := r.MaybeRaise(ctx); err != nil {
				r.env.Logger.Debug("cannot switch to a newer data format yet", "formats", r.tracker.Level(), "error", err)
			}
		}
		if r.env.AwaitEither(ctx, seqChanged, membersChanged, r.env.ElectionTimeout()) != nil {
			return
		}
	}
}

// MaybeRaise raises the cluster's data format level to the newest one that all members can read.
func (r *Raiser) MaybeRaise(ctx context.Context) error {
	level := r.tracker.cfg.Newest
	for _, i := range r.roster.List() {
		peerLevel, err := r.ask(ctx, i.ID, 0)
		if err != nil {
			return fmt.Errorf("member %s: %w", identity.FormatID(i.ID), err)
		}
		level = min(level, peerLevel)
	}
	if level <= r.tracker.Level() {
		return fmt.Errorf("cannot raise the format level: at least one member supports only levels up to %d", level)
	}
	if err := r.reconfig.Begin(ctx); err != nil {
		return err
	}
	defer r.reconfig.End()
	for _, i := range r.roster.List() {
		if _, err := r.ask(ctx, i.ID, level); err != nil {
			return fmt.Errorf("member %s did not confirm the switch to the newer data format: %w", identity.FormatID(i.ID), err)
		}
	}
	version, _, err := r.tracker.records.Get(Table)
	if err != nil || level <= r.tracker.Level() {
		return err
	}
	row := []byte(strconv.Itoa(int(level)))
	_, err = r.writeRecords(ctx, Table, version, []mvcc.RecordWrite{{Key: formatsLevelKey, Value: row}})
	if err == nil {
		r.env.Logger.Info("all members support a newer format level; using it from now on", "formats", level)
	}
	return err
}

// ask returns the newest format level to which a member agrees. If newLevel is not 0, that member also records newLevel
// in its data directory.
func (r *Raiser) ask(ctx context.Context, id uint64, newLevel group.Formats) (group.Formats, error) {
	payload := binary.AppendUvarint(nil, uint64(newLevel))
	if id == r.env.ID.MemberID {
		_, err := r.tracker.Serve(payload)
		return r.tracker.ceiling(), err
	}
	if r.network.Peers() == nil {
		return 0, group.ErrNoLeader
	}
	ctx, cancel := context.WithTimeoutCause(ctx, r.env.ElectionTimeout(), group.ErrTimeout)
	defer cancel()
	reply, err := r.network.CallMember(ctx, id, peerapi.MethodFormats, payload)
	if err != nil {
		return 0, err
	}
	peerLevel, n := binary.Uvarint(reply)
	if n <= 0 {
		return 0, errors.New("member: cannot decode the format level in another member's answer")
	}
	return group.Formats(peerLevel), nil
}

// CheckJoiner refuses a joining member that cannot read the cluster's formats.
func (r *Raiser) CheckJoiner(ctx context.Context, peerLevel group.Formats) error {
	level := r.tracker.Level()
	if _, _, err := r.seq.LatestRecords(ctx, Table); err == nil {
		level = r.tracker.Level()
	}
	return CheckCanRead(peerLevel, level)
}
