package member

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/internal/datadir"
)

const (
	// closeTimeout bounds the duration of Close. If the state is not flushed in time, the next start replays the log.
	closeTimeout = 20 * time.Second
	// abortTimeout bounds the wait for goroutines to exit after the member has failed or Open was cancelled.
	abortTimeout = 3 * time.Second
)

// abortOpen releases the resources of a member that could not be opened, and returns why opening failed.
func (m *Member) abortOpen(ctx context.Context, opened *engine.Task) error {
	m.env.Stop()
	released := engine.StartTask(func() error {
		// The goroutine that opens the member may still be writing to the data directory. Wait for it before m.close
		// unlocks the directory.
		<-opened.Done()
		return m.close()
	})
	if opened.Finished() {
		m.waitForTask(released)
	}
	switch err := m.Err(); {
	case err != nil:
		return m.withRestart(err)
	case !opened.Finished() || opened.Wait() == nil: // The caller stopped waiting before the member was open.
		return fmt.Errorf("member: startup was interrupted while opening the data directory: %w", context.Cause(ctx))
	case released.Finished():
		return errors.Join(opened.Wait(), released.Wait())
	}
	return opened.Wait()
}

// withRestart adds ErrRestart to a failure that the next start deals with by itself. A process must not repeat
// --force-new-cluster, because the cluster may have grown since.
func (m *Member) withRestart(failure error) error {
	if m.mayRestart.Load() && (m.repairFile.HasRecorded() || errors.Is(failure, datadir.ErrReplaced)) {
		return errors.Join(failure, ErrRestart)
	}
	return failure
}

// Close stops the member. It hands over the leadership of its groups if possible, and flushes the state. Requests in
// progress fail with group.ErrStopped.
//
// Close returns in bounded time. If the disk has failed or hangs, Close returns an error and may leave the databases
// open. The process should then exit; no acknowledged write is lost.
func (m *Member) Close() error {
	var err error
	m.closeOnce.Do(func() {
		err = m.awaitClosed(engine.StartTask(func() error {
			m.saveSighting()
			m.handover.BeforeStop()
			m.env.Stop()
			return m.close()
		}))
		// If the leadership handover hangs, the task above never reaches m.env.Stop. So call m.env.Stop here too.
		m.env.Stop()
	})
	return err
}

func (m *Member) awaitClosed(closed *engine.Task) error {
	timer := m.cfg.Clock.NewTimer(closeTimeout)
	defer timer.Stop()
	failed := m.env.Failed()
	if errors.Is(m.Err(), ErrRemoved) {
		// A failed member normally gets less time to close, because its disk may hang. Removal from the cluster counts
		// as a failure, but says nothing about the disk. So give a removed member the full time.
		failed = nil
	}
	select {
	case <-closed.Done():
	case <-timer.C():
	case <-failed:
		m.waitForTask(closed)
	}
	switch err := m.Err(); {
	case errors.Is(err, ErrRemoved):
		return nil
	case err != nil:
		return m.withRestart(err)
	case !closed.Finished() && m.env.IsDeleted():
		return fmt.Errorf("member: the databases in %s were deleted, and were not closed within %v", m.cfg.Dir, closeTimeout)
	case !closed.Finished():
		return fmt.Errorf("member: the databases in %s were not closed within %v: the disk is slow or unresponsive; "+
			"acknowledged writes are safe, and will be recovered from the raft log at the next start", m.cfg.Dir, closeTimeout)
	}
	return closed.Wait()
}

// close waits until no goroutine uses the databases, and then closes them.
// REQUIRES: m.env.Stop was called.
func (m *Member) close() error {
	if m.network != nil {
		m.network.Close()
	}
	m.env.WaitForWorkers()
	return m.closeFiles()
}

// closeFiles closes as much as Open has opened.
func (m *Member) closeFiles() error {
	if m.dir == nil {
		return m.Err()
	}
	m.logs.StopWriting()
	err := m.Err()
	if m.state != nil {
		m.repairFile.Stamp(m.logs.Files())
		err = m.state.Flush()
	}
	if err != nil {
		// Closing a failed database may hang. Leave its files as a crash would; a restart recovers from that.
		return err
	}
	var errs []error
	if m.gate != nil {
		errs = append(errs, m.gate.Close())
	}
	if m.history != nil {
		errs = append(errs, m.history.Close())
	}
	if m.state != nil {
		errs = append(errs, m.state.Close())
	}
	errs = append(errs, m.logs.Close(), m.dir.Close())
	return errors.Join(errs...)
}

// waitForTask waits until t has finished, or until abortTimeout has passed.
func (m *Member) waitForTask(t *engine.Task) {
	_ = m.env.Await(context.Background(), t.Done(), abortTimeout) // The context never ends, so Await cannot fail.
}
