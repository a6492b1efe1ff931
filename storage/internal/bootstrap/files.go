package bootstrap

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"syscall"

	"github.com/pebbledash/pebbledash/storage/internal/datadir"
	"github.com/pebbledash/pebbledash/storage/internal/peerapi"
	"github.com/pebbledash/pebbledash/storage/internal/startup"
)

// This file has the steps that need only the member's own files.

// examine reads all files if the stored verdict, or a first look, says that one is damaged. A read may fail only once,
// and that may happen on all members together.
func (b *bootstrap) examine(ctx context.Context, stored *datadir.Verdict) (err error) {
	log := b.dir.LogConfig()
	log.Born = b.s.Now.UnixNano()
	log.Fatal = b.cfg.Fatal
	suspicion := stored
	if stored == nil || stored.Harm != datadir.Damaged {
		if b.s.Exam, err = b.dir.Examine(log); err != nil || b.s.Exam.Damage == nil {
			return err
		}
		suspicion = b.s.Exam.Damage
	}
	if b.cfg.OnRepair == nil {
		b.s.Exam = &datadir.Exam{Damage: suspicion}
		return nil
	}
	b.report(peerapi.RepairChecking, suspicion, "is checking all its files")
	b.cfg.Logger.Info("checking all files", "cause", suspicion.Cause)
	b.fingerprint = datadir.Fingerprint(b.cfg.Dir)
	if b.s.Exam, err = b.dir.ExamineAll(ctx, suspicion); err == nil && b.hasMended {
		b.s.Exam.RuleOutMend()
	}
	b.examined = b.cfg.Clock.Now()
	return err
}

func (b *bootstrap) cancelRepair(v *datadir.Verdict) error {
	record := b.s.Dir.Record
	b.s.Exam.FalseAlarm = nil
	if record.Verdict != nil && record.Verdict.Harm == datadir.Damaged && record.NewID == 0 {
		record.Verdict = nil
	}
	record.FalseAlarms = append(datadir.Recent(record.FalseAlarms, b.s.Now), b.s.Now)
	record.FalseAlarms = record.FalseAlarms[max(0, len(record.FalseAlarms)-datadir.MaxIncidents-1):]
	if err := b.dir.WriteRecord(record); err != nil {
		return fmt.Errorf("%s; %w", v.Cause, err)
	}
	if len(record.FalseAlarms) > datadir.MaxIncidents {
		return fmt.Errorf("reads in %s have failed more than %d times within a day, although the files are intact "+
			"now: the disk or the memory is probably failing; replace it, or start the member again to continue; the "+
			"last failure: %s", b.s.Dir.Path, datadir.MaxIncidents, v.Cause)
	}
	b.cfg.Logger.Warn("a read has failed, but all files are intact now; check the disk", "error", v.Cause)
	return nil
}

func (b *bootstrap) clear(v *datadir.Verdict) error {
	defer b.forget()
	const name = "unused"
	if _, err := b.dir.SetAside(name, v); err != nil {
		return err
	}
	if err := b.dir.Release(name, v, b.s.Now); err != nil {
		return err
	}
	b.cfg.Logger.Warn("this member has no data, and the flags describe another cluster now; it no longer waits for its former one")
	return b.dir.WriteRecord(b.s.Dir.Record.WithVerdict(nil))
}

// mend replaces the raft log. If it fails, the files are as damaged as they were, and the start goes on from there.
func (b *bootstrap) mend(ctx context.Context, v *datadir.Verdict) error {
	plan := b.s.Exam.Mend
	record := b.s.Dir.Record
	kept := ""
	err := b.dir.CheckState(ctx, v.File)
	if err == nil && record.Floor == nil { // The step Resume has made a copy.
		if record = record.WithVerdict(nil); !plan.IsBehind && record.Mended == nil {
			record.Repairs = append(datadir.Recent(record.Repairs, b.s.Now), b.s.Now)
		}
		record.Mended = cmp.Or(record.Mended, new(plan.Mark()))
		if kept, err = b.dir.KeepCopy(b.s.Now); err == nil {
			err = b.dir.WriteRecord(record)
		}
	}
	if err == nil && plan.IsBehind {
		err = b.dir.RequestRaise(0)
	}
	if err == nil {
		err = plan.Apply()
	}
	switch log := b.cfg.Logger.With("cause", v.Cause); {
	case errors.Is(err, syscall.ENOSPC), errors.Is(err, syscall.EDQUOT):
		return fmt.Errorf("%s; the member can write its raft log anew, but needs room for two copies of it: %w", v.Cause, err)
	case err != nil:
		log.Warn("cannot write the raft log anew", "error", err)
		b.s.Exam.RuleOutMend()
		return nil
	case plan.IsBehind:
		log.Warn("this directory was copied while its member ran; starting from the moment that its state holds, without "+
			"any later writes", "old_files", kept)
	default:
		log.Warn("wrote the raft log anew, and no write is lost; unless this directory is a copy, check the disk", "old_files", kept)
	}
	b.hasMended = true
	b.forget()
	return nil
}

func (b *bootstrap) resume(step startup.Step) error {
	kept, err := b.dir.KeepCopy(b.s.Now)
	if err != nil {
		return err
	}
	record := b.s.Dir.Record.WithVerdict(step.Verdict)
	record.Floor = step.Floor
	b.cfg.Logger.Warn("the members were restored from copies of different moments; continuing from the newest, without any "+
		"later writes; restart the clients, so that they drop their caches", "old_files", kept)
	return b.dir.WriteRecord(record)
}
