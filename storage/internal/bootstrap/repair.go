package bootstrap

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/internal/datadir"
	"github.com/pebbledash/pebbledash/storage/internal/identity"
	"github.com/pebbledash/pebbledash/storage/internal/peerapi"
	"github.com/pebbledash/pebbledash/storage/internal/startup"
	"github.com/pebbledash/pebbledash/storage/peer"
)

// This file has the steps of a member that depends on the others. See "Damage and repair" in docs/protocol.md.

const (
	// recheckInterval is how often a member that waits for its peers reads its damaged files again.
	recheckInterval = 30 * time.Second
	// reminderInterval is how often a member repeats in its log what it waits for.
	reminderInterval = 10 * time.Second
)

// report tells the caller of Run, and the members that ask, what this one is doing.
func (b *bootstrap) report(step peerapi.RepairStep, v *datadir.Verdict, doing string) {
	s := &b.s
	status := peerapi.RepairStatus{Step: step, Summary: fmt.Sprintf("the member's data directory is %s; the member %s", v.Harm, doing)}
	if v.MayBeNew {
		status.Summary = "the member has no data, and " + doing
	}
	status.CanRecover = s.Peers != nil && v.Harm != datadir.Damaged && s.Dir.CanContinueAlone() &&
		startup.CheckQuorumLost(s.Dir.Identity, s.Peers, false) == nil
	status.OthersServe = slices.ContainsFunc(s.Peers, peerapi.Answer.HasLeader)
	standing := peerapi.Standing{
		ID: cmp.Or(v.OldID, s.Self.ID), IsWaiting: true, IsEmpty: v.IsEmpty(), Token: cmp.Or(v.Token, s.Token), Mark: s.Dir.Mark.Value,
	}
	if e := s.Exam; e != nil && !s.Dir.IsReplacing() && (v.Harm == datadir.RolledBack || (e.Mend != nil && e.Mend.IsBehind)) {
		standing.Ends = e.Ends
		standing.IsRolledBack = true
	}
	cluster := identity.Cluster{ClusterID: cmp.Or(v.ClusterID, s.Dir.Identity.ClusterID), Origin: s.Dir.Origin.Value}
	b.responder.post(status, peerapi.Description{Cluster: cluster, Standing: &standing})
	b.isRepairing = true
	b.cfg.OnRepair(status)
}

// beginWaiting opens the responder, unless it is open.
func (b *bootstrap) beginWaiting(v *datadir.Verdict) {
	if b.responder.isOpen() {
		return
	}
	doing := "is asking the other members to replace it"
	if v.MayBeNew {
		doing = "is asking the other members for a place"
		b.cfg.Logger.Info("this member has no data; asking the other members for a place in their cluster")
	} else {
		b.cfg.Logger.Error("this member cannot use its data; repairing it from the other members", "error", v.Cause)
	}
	b.report(peerapi.RepairWaiting, v, doing)
	b.responder.open(b.s.URLs, peer.Config{
		ClusterID: v.ClusterID, MemberID: v.OldID, Listeners: b.cfg.Listeners, Dial: b.cfg.Client.Dial,
		Clock: b.cfg.Clock, Logger: b.cfg.Logger,
	})
}

func (b *bootstrap) wait(ctx context.Context, step startup.Step) {
	v := step.Verdict
	if v != nil {
		b.beginWaiting(v)
		doing := "waits for the other members to replace it: "
		if v.MayBeNew {
			doing = "waits to join its cluster: "
		}
		b.report(peerapi.RepairWaiting, v, doing+step.Reason.Error())
	}
	if b.s.Now.Sub(b.reminded) >= reminderInterval {
		b.reminded = b.s.Now
		switch {
		case v == nil:
			b.cfg.Logger.Warn("the request of pebbledash members recover waits for the other members", "error", step.Reason)
		case v.MayBeNew:
			b.cfg.Logger.Warn("this member waits to join its cluster", "error", step.Reason)
		default:
			b.cfg.Logger.Warn("the repair waits for the other members", "error", step.Reason, "cause", v.Cause)
		}
	}
	if b.s.Exam != nil && b.s.Exam.Damage != nil && b.s.Now.Sub(b.examined) >= recheckInterval {
		b.s.Exam = nil
	}
	if b.firstWait.IsZero() {
		b.firstWait = b.s.Now
	}
	b.s.HasWaitedLong = b.s.Now.Sub(b.firstWait) >= startup.MountTimeouts*b.cfg.ElectionTimeout
	b.s.Peers = nil
	_ = clock.Sleep(ctx, b.cfg.Clock, b.cfg.ElectionTimeout/2)
}

// refuse returns the reason of a refusal. It first tells the running members a place at which an operator may permit the repair.
func (b *bootstrap) refuse(ctx context.Context, step startup.Step) error {
	if step.Report == nil || !b.s.AutoRepair {
		return step.Reason
	}
	// The last Ask may have left out members that the flags do not name.
	running, _ := b.s.Peers.Best(b.s.URLs)
	var isNoted atomic.Bool
	var calls sync.WaitGroup
	for _, url := range running.URLsExcept(step.Report.ID) {
		calls.Go(func() {
			ctx, cancel := b.cfg.Client.Dial.WithTimeout(ctx, b.cfg.RequestTimeout, url)
			defer cancel()
			if b.cfg.Client.Call(ctx, []string{url}, peerapi.MethodReportPlace, peerapi.Encode(step.Report), new(any)) == nil {
				isNoted.Store(true)
			}
		})
	}
	calls.Wait()
	if !isNoted.Load() {
		return fmt.Errorf("%w (but no other member has noted the new place: check that they can be reached, and start "+
			"this member again)", step.Reason)
	}
	return step.Reason
}

func randomID() uint64 { return 1 + rand.Uint64N(math.MaxInt64) }

// replace makes one attempt to get a place in the cluster.
func (b *bootstrap) replace(ctx context.Context, step startup.Step) error {
	s := &b.s
	v := step.Verdict
	record := b.s.Dir.Record
	b.beginWaiting(v)
	if !s.Dir.IsReplacing() {
		record = record.BeginRepair(v, randomID(), s.Dir.Identity.MemberID, s.Now)
	}
	request := peerapi.ReplaceRequest{
		NewID: record.NewID, OldID: v.OldID, Name: s.Name, PeerURLs: s.URLs, Routes: s.RoutesFor(step.Cluster.Routes),
		Formats: b.cfg.Client.Formats, AutoJoin: s.AutoJoin && v.Harm == datadir.Emptied, Join: s.AsksToJoin(v),
	}
	if request.Join {
		request.ClusterID = step.Cluster.ClusterID // Only that cluster's answers were checked.
	}
	if v.Harm != datadir.Emptied {
		request.ClusterID = s.Dir.Identity.ClusterID
		request.Origin = s.Dir.Origin.Value
		request.Seen = s.Dir.Seen.Value
	}
	b.responder.expect(record.NewID, func() error { return b.dir.WriteRecord(record) })
	answer, refusal := b.request(ctx, request)
	if err := b.responder.endExpecting(); err != nil && b.dir.CheckInPlace() == nil {
		return fmt.Errorf("%s; cannot begin the repair: %w; free some space, or replace the disk", v.Cause, err)
	}
	switch s.Refusal = refusal; {
	case refusal == nil:
		if v.Harm == datadir.Damaged && answer.Seen != nil && s.Dir.Mark.IsPresent && s.Dir.Mark.Value.Before(*answer.Seen) {
			record.Verdict.Harm = datadir.RolledBack // It may be a backup that was copied while its member ran.
		}
		record.NewID = answer.ID
		return b.rejoin(record, answer.Cluster)
	case peerapi.HasCode(refusal, peerapi.CodeRemoved):
		return peerapi.ErrRemoved
	case peerapi.HasCode(refusal, peerapi.CodeMemberExists): // The directory is from the middle of an earlier repair.
		record.NewID = randomID()
		record.Verdict.HasStrayWrites = true
		return b.dir.WriteRecord(record)
	}
	return nil
}

// request asks the running members in turn, until one agrees.
func (b *bootstrap) request(ctx context.Context, q peerapi.ReplaceRequest) (_ peerapi.ReplaceAnswer, refusal error) {
	for _, a := range b.s.Peers.Running() {
		var answer peerapi.ReplaceAnswer
		callCtx, cancel := context.WithTimeout(ctx, 2*b.cfg.RequestTimeout)
		err := b.cfg.Client.Call(callCtx, []string{a.URL}, peerapi.MethodReplace, peerapi.Encode(q), &answer)
		cancel()
		switch {
		case err == nil && answer.Refusal == "", peerapi.HasCode(err, peerapi.CodeMemberExists), peerapi.HasCode(err, peerapi.CodeRemoved):
			return answer, err
		case err == nil:
			refusal = errors.New(answer.Refusal)
		default:
			refusal = cmp.Or(refusal, err)
		}
	}
	return peerapi.ReplaceAnswer{}, refusal
}

// rejoin sets the old files aside, and makes the directory that of a joining member.
func (b *bootstrap) rejoin(record datadir.Record, cluster identity.Cluster) error {
	b.forget()
	v := record.Verdict
	self, _ := identity.Find(cluster.Members, record.NewID)
	if record.Promote = self.Replaces != 0; record.Promote && self.Replaces != self.ID {
		v.MayBeNew = false
	}
	if v.MayBeNew {
		record.Repairs = nil // No disk has failed.
	}
	// The new member does not follow from the old one, perhaps after --force-new-cluster on a member that lacked writes.
	if v.Harm != datadir.Emptied && (self.Name == "" || (record.Promote && self.Replaces != v.OldID)) {
		v.HasStrayWrites = true
	}
	if err := b.dir.WriteRecord(record); err != nil {
		return err
	}
	aside, err := b.dir.SetAside(identity.FormatID(record.NewID), v)
	if err != nil {
		return fmt.Errorf("cannot move the old files aside: %w; check the disk, or move %s away", err, b.s.Dir.Path)
	}
	if err := b.dir.Initialize(cluster.Joiner(b.s.Name, record.NewID), cluster, b.cfg.Version); err != nil {
		return err
	}
	b.cfg.Logger.Info("joining the cluster under a new ID", "member", identity.FormatID(record.NewID),
		"cluster", identity.FormatID(cluster.ClusterID), "peers", cluster.URLsExcept(record.NewID), "old_files", aside)
	return nil
}
