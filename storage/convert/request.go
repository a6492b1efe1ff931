package convert

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/etcddir"
	"github.com/pebbledash/pebbledash/storage/member"
)

// The command and the member talk through files. So the right to revert is the right to write to a data directory, and
// the command outlasts the member's restarts.

const (
	// watchInterval is how often a serving member looks for a request or an attempt.
	watchInterval = time.Second
	// pickUpTimeout is how long the command waits for the member to take its request.
	pickUpTimeout = 30 * time.Second
)

// An outcome is the member's answer to the command. The zero value means success.
type outcome struct {
	Waiting string `json:"waiting,omitempty"`
	Failure string `json:"failure,omitempty"`
	// Unfinished ends the command's wait, and says what the operator must do. The member keeps waiting.
	Unfinished string `json:"unfinished,omitempty"`
	// Result answers a dry run.
	Result RevertResult `json:"result,omitzero"`
}

func (f Folder) report(o outcome) error { return writeJSON(f.path(outcomeName), o) }

// Revert gives the data directories of all members to etcd. All members must be running, unless there is only one.
func (f Folder) Revert(ctx context.Context, c clock.Clock, onStatus func(string)) error {
	_, isBusy, err := f.begin(ctx, requestName)
	if !isBusy || err != nil {
		return err
	}
	return f.awaitOutcome(ctx, c, requestName, onStatus)
}

// RevertResult describes the files of a successful [Folder.Revert].
func (f Folder) RevertResult() (RevertResult, error) {
	var a attempt
	err := readJSON(f.path(leftName), &a)
	return a.Result, err
}

// TryRevert is like [Folder.PlanRevert], but returns only the error.
func (f Folder) TryRevert(ctx context.Context, c clock.Clock) error {
	_, err := f.PlanRevert(ctx, c)
	return err
}

// PlanRevert returns the result or the error that Revert would have. It changes no data, and stops no member.
func (f Folder) PlanRevert(ctx context.Context, c clock.Clock) (RevertResult, error) {
	if f.HasWork() || exists(f.path(convertedName)) || exists(f.path(revertedName)) {
		return RevertResult{}, fmt.Errorf("%s holds etcd's files, or a conversion or a return has begun there", f.DataDir)
	}
	// A trial has nothing to recover, so it takes the same first step.
	res, isBusy, err := f.begin(ctx, trialName)
	if !isBusy || err != nil {
		return res, err
	}
	if err := f.awaitOutcome(ctx, c, trialName, func(string) {}); err != nil {
		return res, err
	}
	var o outcome
	err = readJSON(f.path(outcomeName), &o)
	if err == nil && o.Result.DatabaseBytes == 0 {
		err = errors.New("the member has checked nothing: upgrade it to v0.4.0 or later")
	}
	return o.Result, err
}

func (f Folder) awaitOutcome(ctx context.Context, c clock.Clock, request string, onStatus func(string)) error {
	defer func() { // Usually the member has taken the request, and is done with it.
		_ = os.Remove(f.path(request))
		_ = os.Remove(f.path(request + takenSuffix))
	}()
	var changed time.Time
	for began, alive, said := c.Now(), c.Now(), ""; pause(ctx, c) == nil; {
		if info, err := os.Stat(f.path()); err == nil && !info.ModTime().Equal(changed) {
			changed = info.ModTime()
			alive = c.Now()
		}
		var o outcome
		switch err := readJSON(f.path(outcomeName), &o); {
		case c.Since(began) > pickUpTimeout && exists(f.path(request)):
			return errors.New("the process that uses the data directory does not react: it must be a ready member of this version")
		case c.Since(alive) > 2*absenceTimeout:
			return errors.New("this machine's member does not react: see its log, start it if it has stopped, and run this command again")
		case errors.Is(err, os.ErrNotExist):
		case err != nil:
			return err
		case o.Failure != "":
			return fmt.Errorf("cannot return to etcd: %s", o.Failure)
		case o.Unfinished != "":
			return fmt.Errorf("the return to etcd is not finished: %s", o.Unfinished)
		case o.Waiting == "" && request == requestName && !exists(f.path(leftName)): // This answers a dry run.
		case o.Waiting == "":
			return nil
		case o.Waiting != said:
			said = o.Waiting
			onStatus(said)
		}
	}
	return errors.New("interrupted; the members go on if they have begun: see their logs")
}

// showLife touches member/ until ctx ends, so that the command can tell a long export from a member that has died.
func (f Folder) showLife(ctx context.Context, c clock.Clock) {
	ticker := c.NewTicker(reminderInterval)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C():
		}
		_ = errors.Join(os.Mkdir(f.path(aliveName), 0o700), os.Remove(f.path(aliveName))) // Only the owner could set the time.
	}
}

// begin carries out a request for a stopped member, or reports that a running one will answer.
func (f Folder) begin(ctx context.Context, request string) (res RevertResult, isBusy bool, err error) {
	unlock, err := f.lock()
	if errors.Is(err, os.ErrNotExist) {
		return res, false, fmt.Errorf("%s has no folder member/: give the value of the member's --data-dir", f.DataDir)
	}
	isBusy = errors.Is(err, member.ErrLocked)
	if err == nil {
		unlock()
		if err := cmp.Or(f.Recover(), member.CheckOneStore(f.DataDir)); err != nil {
			return res, false, err
		}
	}
	switch hasEtcd := member.HoldsEtcd(f.DataDir); {
	case exists(f.path(revertedName)), exists(f.path(revertingName)) && isBusy:
		return res, true, nil
	case hasEtcd && f.isSealed():
		return res, false, fmt.Errorf("the conversion is not finished: start Pebbledash on all members, and run this command again; "+
			"or, if no member has finished, stop them all and delete %s on each", etcddir.SealPath(f.walDir()))
	case hasEtcd && exists(f.path(leftName)):
		return res, isBusy, nil
	case hasEtcd:
		return res, false, fmt.Errorf("%s has not been converted: just start etcd on it", f.DataDir)
	}
	if res, err = f.revertStopped(ctx, request == trialName); !errors.Is(err, member.ErrLocked) {
		return res, false, err
	}
	if err := remove(f.path(outcomeName)); err != nil {
		return res, false, err
	}
	return res, true, os.WriteFile(f.path(request), nil, 0o600)
}

// Watch runs beside a member that serves clients. It returns true when the member must start again in order to revert,
// and false when ctx ends.
func (f Folder) Watch(ctx context.Context, m *member.Member, cfg *member.Config) bool {
	m.SetRevertCheck(func(ctx context.Context) error {
		_, err := f.checkMember(ctx, m, cfg)
		return err
	})
	ticker := cfg.Clock.NewTicker(watchInterval)
	defer ticker.Stop()
	var proposed uint64
	for {
		select {
		case <-ctx.Done():
			return false
		case <-ticker.C():
		}
		if exists(f.path(trialName)) && remove(f.path(trialName)) == nil {
			res, err := f.checkCluster(ctx, m, cfg)
			o := outcome{Result: res}
			if err != nil {
				o.Failure = err.Error()
			}
			_ = f.report(o) // The command gives up by itself.
		}
		// Ignore an old request. A killed command has left it, or it has come back with a copy of the directory.
		if info, err := os.Stat(f.path(requestName)); err == nil && os.Rename(f.path(requestName), f.path(requestName+takenSuffix)) == nil {
			err := errors.New("the request is too old: try again")
			if cfg.Clock.Since(info.ModTime()) < pickUpTimeout {
				proposed, err = f.propose(ctx, m, cfg)
			}
			_ = remove(f.path(requestName + takenSuffix)) // A leftover asks for nothing.
			if err != nil {
				cfg.Logger.Error("cannot return to etcd", "error", errors.Join(err, f.report(outcome{Failure: err.Error()})))
			}
		}
		if f.join(ctx, m, cfg) {
			return true
		}
		if a, _ := decodeAttempt(m.Records(revertTable)); a.ID == proposed && a.Failure != "" && f.report(outcome{Failure: a.Failure}) == nil {
			proposed = 0
		}
	}
}

// propose begins an attempt, unless one is active, and returns its ID.
func (f Folder) propose(ctx context.Context, m *member.Member, cfg *member.Config) (uint64, error) {
	if a, err := decodeAttempt(m.Records(revertTable)); err == nil && a.isActive() {
		return a.ID, nil // The other members may be restarting for it.
	}
	cfg.Logger.Info("checking whether all members can return to etcd")
	if _, err := f.checkCluster(ctx, m, cfg); err != nil {
		return 0, err
	}
	if !exists(f.path(requestName + takenSuffix)) {
		return 0, errors.New("the command was interrupted during the check, so nothing has changed")
	}
	a, err := decodeAttempt(m.LinearizableRecords(ctx, revertTable))
	if err != nil || a.isActive() {
		return a.ID, err
	}
	a = attempt{ID: randomID(), version: a.version}
	if err := a.store(ctx, m); err != nil {
		return 0, fmt.Errorf("%w; the members may still begin: run this command again", err)
	}
	return a.ID, nil
}

// join durably notes an active attempt, and reports whether it has.
func (f Folder) join(ctx context.Context, m *member.Member, cfg *member.Config) bool {
	a, err := decodeAttempt(m.Records(revertTable))
	if err == nil && a.isActive() {
		a, err = decodeAttempt(m.LinearizableRecords(ctx, revertTable))
	}
	if err != nil || !a.isActive() || a.IsDecided {
		return false
	}
	if err = errors.Join(remove(f.path(outcomeName)), f.checkCanJoin(m, cfg)); err == nil {
		err = writeJSON(f.path(revertingName, planName), attempt{ID: a.ID, HasWALDir: f.WALDir != ""})
	}
	if err != nil {
		a.Failure = fmt.Sprintf("%s cannot take part: %v", cfg.Name, err)
		cfg.Logger.Error("cannot return to etcd", "error", errors.Join(err, a.store(ctx, m)))
	}
	return err == nil
}
