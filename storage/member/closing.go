package member

import (
	"context"
	"errors"
	"fmt"
	"time"
)

const (
	// closeLimit is how long closing may take. Most of it is the flush of the state;
	// what is not flushed is read from the log at the next start.
	closeLimit = 20 * time.Second
	// failedLimit is how long what works on a member may take to end once the member has
	// failed, or is not to be opened any more.
	failedLimit = 3 * time.Second
)

// giveUp releases what a member has taken that could not be opened, and returns why it
// could not. What does not come back from the disk is released when it does; until then
// the data directory stays locked, since it may still be written to.
func (m *Member) giveUp(ctx context.Context, opened *task) error {
	m.stop()
	released := startTask(func() error {
		<-opened.done
		return m.close()
	})
	if opened.finished() {
		m.waitForTask(released, failedLimit)
	}
	switch err := m.Err(); {
	case err != nil:
		return err
	case !opened.finished():
		return fmt.Errorf("member: stopped while its data was being opened: %w", context.Cause(ctx))
	case released.finished():
		return errors.Join(opened.err, released.err)
	}
	return opened.err
}

// Close stops the member. Requests under way get group.ErrStopped. The state is
// flushed, so that the next start has little to replay. The sequencer
// hands over first, if there is somebody to take over.
//
// It returns in bounded time. An error may mean that the databases are open still, for
// their disk has failed or does not answer: then the process should end, which loses
// nothing that was acknowledged.
func (m *Member) Close() error {
	var err error
	m.closing.Do(func() {
		err = m.awaitClosed(startTask(func() error {
			m.handover.beforeStop()
			m.stop()
			return m.close()
		}))
		m.stop() // also if it did not come so far
	})
	return err
}

func (m *Member) awaitClosed(closed *task) error {
	limit := m.cfg.Clock.NewTimer(closeLimit)
	defer limit.Stop()
	failed := m.failed
	if errors.Is(m.Err(), ErrRemoved) {
		failed = nil // its databases are in order
	}
	select {
	case <-closed.done:
	case <-limit.C():
	case <-failed:
		m.waitForTask(closed, failedLimit)
	}
	switch err := m.Err(); {
	case errors.Is(err, ErrRemoved):
		return nil
	case err != nil:
		return err
	case !closed.finished():
		return fmt.Errorf("member: the databases in %s were not closed within %v: the disk is too slow, or does not answer; "+
			"what was acknowledged is safe, and the next start reads it from the log", m.cfg.Dir, closeLimit)
	}
	return closed.err
}

// close ends all that uses the databases, and closes them.
// REQUIRES: stop was called.
func (m *Member) close() error {
	if m.network.peers != nil {
		m.network.peers.Close()
	}
	m.starting.Lock()
	m.starting.Unlock() //nolint:staticcheck // whoever was starting a worker has
	m.workers.Wait()
	return m.closeFiles()
}

func (m *Member) closeFiles() error {
	if m.backend.writer != nil {
		m.backend.writer.Close()
	}
	if err := m.backend.flushState(); err != nil {
		// A database that has failed may never come back from Close. Its files
		// are as a crash leaves them, which is all that a restart needs.
		return err
	}
	var errs []error
	if m.history.store != nil {
		errs = append(errs, m.history.store.Close())
	}
	if m.backend.state != nil {
		errs = append(errs, m.backend.state.Close())
	}
	if m.backend.logs != nil {
		errs = append(errs, m.backend.logs.Close())
	}
	if m.backend.dir != nil {
		errs = append(errs, m.backend.dir.Close())
	}
	return errors.Join(errs...)
}
