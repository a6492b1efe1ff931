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
}

func (f Folder) report(o outcome) error { return writeJSON(f.path(outcomeName), o) }

// Revert gives the data directories of all members to etcd. All members must be running, unless there is only one.
func (f Folder) Revert(ctx context.Context, c clock.Clock, onStatus func(string)) error {
	isBusy, err := f.begin(ctx)
	if !isBusy || err != nil {
		return err
	}
	defer func() { _ = os.Remove(f.path(requestName)) }() // Usually the member has taken it.
	for began, said := c.Now(), ""; pause(ctx, c) == nil; {
		var o outcome
		switch err := readJSON(f.path(outcomeName), &o); {
		case c.Since(began) > pickUpTimeout && exists(f.path(requestName)):
			return errors.New("the process that uses the data directory does not react: it must be a ready member of this version")
		case errors.Is(err, os.ErrNotExist):
		case err != nil:
			return err
		case o.Failure != "":
			return fmt.Errorf("cannot return to etcd: %s", o.Failure)
		case o.Waiting == "":
			return nil
		case o.Waiting != said:
			said = o.Waiting
			onStatus(said)
		}
	}
	return errors.New("interrupted; the members go on if they have begun: see their logs")
}

// begin reverts a stopped member, or reports that a running one will answer.
func (f Folder) begin(ctx context.Context) (isBusy bool, err error) {
	unlock, err := f.lock()
	if errors.Is(err, os.ErrNotExist) {
		return false, fmt.Errorf("%s has no folder member/: give the value of the member's --data-dir", f.DataDir)
	}
	if isBusy = errors.Is(err, member.ErrLocked); err == nil {
		unlock()
		if err := cmp.Or(f.Recover(), member.CheckOneStore(f.DataDir)); err != nil {
			return false, err
		}
	}
	switch hasEtcd := member.HoldsEtcd(f.DataDir); {
	case exists(f.path(revertedName)), exists(f.path(revertingName)) && isBusy:
		return true, nil
	case hasEtcd && f.isSealed():
		return false, fmt.Errorf("the conversion is not finished: start Pebbledash on all members, and run this command again; "+
			"or, if no member has finished, stop them all and delete %s on each", etcddir.SealPath(f.walDir()))
	case hasEtcd && exists(f.path(leftName)):
		return isBusy, nil
	case hasEtcd:
		return false, fmt.Errorf("%s has not been converted: just start etcd on it", f.DataDir)
	}
	if err := f.revertStopped(ctx); !errors.Is(err, member.ErrLocked) {
		return false, err
	}
	if err := remove(f.path(outcomeName)); err != nil {
		return false, err
	}
	return true, os.WriteFile(f.path(requestName), nil, 0o600)
}

// Watch runs beside a member that serves clients. It returns true when the member must start again in order to revert,
// and false when ctx ends.
func (f Folder) Watch(ctx context.Context, m *member.Member, cfg *member.Config) bool {
	ticker := cfg.Clock.NewTicker(watchInterval)
	defer ticker.Stop()
	var proposed uint64
	for {
		select {
		case <-ctx.Done():
			return false
		case <-ticker.C():
		}
		// Ignore an old request. A killed command has left it, or it has come back with a copy of the directory.
		if info, err := os.Stat(f.path(requestName)); err == nil && remove(f.path(requestName)) == nil {
			err := errors.New("the request is too old: try again")
			if cfg.Clock.Since(info.ModTime()) < pickUpTimeout {
				proposed, err = propose(ctx, m)
			}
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
func propose(ctx context.Context, m *member.Member) (uint64, error) {
	for _, other := range m.Members() {
		if other.ID != m.Status().MemberID && !m.IsConnected(other.ID) {
			return 0, fmt.Errorf("%s is not running: start or remove that member", cmp.Or(other.Name, member.FormatID(other.ID)))
		}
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
	if cfg.ForceNewCluster && len(m.Members()) > 1 {
		err = errors.New("restart it without --force-new-cluster")
	} else if err = errors.Join(remove(f.path(outcomeName)), f.checkSpare()); err == nil {
		err = writeJSON(f.path(revertingName, planName), attempt{ID: a.ID, HasWALDir: f.WALDir != ""})
	}
	if err != nil {
		a.Failure = fmt.Sprintf("%s cannot take part: %v", cfg.Name, err)
		cfg.Logger.Error("cannot return to etcd", "error", errors.Join(err, a.store(ctx, m)))
	}
	return err == nil
}
