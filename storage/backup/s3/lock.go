package s3

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/pebbledash/pebbledash/storage/backup"
)

// To lock a bucket, a process writes an object named "locks/<purpose>-<random>". It then lists all lock objects to look
// for conflicts. Writing comes first, so at least one of two racing processes sees the other's lock.
//
// The holder renews its lock by rewriting the object. Without renewal, the lock expires after lockTTL, measured by the
// bucket's clock. So a suspended process can lose its lock without noticing. [backup.Repository.Prune] is designed to
// tolerate this.
//
// If the bucket refuses to rewrite the object, the holder writes "locks/<purpose>-<random>.<count>" instead. If the
// holder cannot be sure that its objects are gone, it writes "locks/released-<random>", which cancels them.
const (
	locksName = backup.LocksName
	// lockRenewInterval is how often the holder renews its lock.
	lockRenewInterval = 15 * time.Second
	// lockRenewDeadline is how long the holder considers its lock valid after writing it.
	lockRenewDeadline = time.Minute
	// removeTimeout is the timeout of [Bucket.Remove].
	removeTimeout = time.Minute
	// lockTTL is how long other processes consider a lock valid after it was written.
	lockTTL = 3 * time.Minute
	// lockWriteGrace is how long Close waits for a write of the lock that is in flight.
	lockWriteGrace = 5 * time.Second
	// unlockTimeout is the timeout for removing lock objects, and for cancelling them.
	unlockTimeout  = 10 * time.Second
	releasedPrefix = locksName + "/released-"
)

type lock struct {
	b *Bucket
	// id is the random part of the lock's names.
	id string
	// names lists the objects that the holder has tried to write. Close reads it after the renewals have stopped.
	names []string
	// mayReappear is set if a write got no answer, so that it might still take effect. It is used like names.
	mayReappear bool
	stop        context.CancelFunc
	done        sync.WaitGroup

	mu sync.Mutex // guards the fields below
	// written is the start time of the last successful upload of the lock object.
	written time.Time
	lost    bool
}

// noLock is the lock that readers get. It writes nothing, because their credentials might not allow writes.
type noLock struct{}

func (noLock) Err() error   { return nil }
func (noLock) Close() error { return nil }

// Lock implements backup.Store. Several processes may hold a ToCreate lock at the same time.
func (b *Bucket) Lock(ctx context.Context, use backup.LockPurpose) (backup.Lock, error) {
	if use == backup.ToRead {
		return noLock{}, nil
	}
	id := rand.Text()
	l := &lock{b: b, id: id, names: []string{path.Join(locksName, string(use)+"-"+id)}}
	before, err := b.listLocks(ctx)
	if err != nil {
		return nil, err
	}
	ctx, l.stop = context.WithCancel(ctx)
	l.written = b.clock.Now()
	if err = l.write(ctx); err == nil {
		err = l.checkOthers(ctx, use, before)
	}
	if err != nil {
		return nil, errors.Join(err, l.Close())
	}
	ticker := b.clock.NewTicker(lockRenewInterval)
	l.done.Go(func() {
		defer ticker.Stop()
		for {
			select {
			case <-ctx.Done():
				return
			case <-ticker.C():
				_ = l.write(ctx) // Ignore the error. If renewals keep failing, the lock expires and l.Err reports that.
			}
		}
	})
	return l, nil
}

func (l *lock) write(ctx context.Context) error {
	began := l.b.clock.Now()
	// Do not renew an expired lock, because that would block other processes needlessly.
	if err := l.Err(); err != nil {
		return err
	}
	if err := l.put(ctx); err != nil {
		return err
	}
	// Check again. If the lock expired during the write, another process may have locked the repository.
	if err := l.Err(); err != nil {
		return err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.written = began
	return nil
}

// put writes or rewrites the lock's object.
func (l *lock) put(ctx context.Context) (err error) {
	// Cancelling a request does not stop the bucket from carrying it out, possibly after Close has removed the object.
	// So wait a little for the answer.
	request, cancel := context.WithCancelCause(context.WithoutCancel(ctx))
	defer cancel(nil)
	defer context.AfterFunc(ctx, func() { l.b.cancelWhenIdle(request, cancel, lockWriteGrace) })()
	if len(l.names) == 1 {
		err = l.b.putSmall(request, l.b.prefix+l.names[0], []byte("\n"))
	}
	if len(l.names) > 1 || isRefused(err) {
		name := fmt.Sprintf("%s.%d", l.names[0], len(l.names))
		l.names = append(l.names, name)
		err = l.b.putSmall(request, l.b.prefix+name, []byte("\n"))
	}
	l.mayReappear = l.mayReappear || (err != nil && !isRefused(err))
	return err
}

// lockID returns the random part of a lock object's name.
func lockID(name string) string {
	_, id, _ := strings.Cut(strings.TrimSuffix(name, path.Ext(name)), "-")
	return id
}

// LocksExpire implements backup.Store.
func (*Bucket) LocksExpire() bool { return true }

// listLocks returns the time of each lock's last write, according to the bucket's clock.
func (b *Bucket) listLocks(ctx context.Context) (map[string]time.Time, error) {
	written := map[string]time.Time{}
	return written, b.ListObjects(ctx, locksName, func(o backup.Object) error {
		written[o.Name] = o.Modified
		return nil
	})
}

// checkOthers returns backup.ErrInUse if another valid lock conflicts with l. It also removes expired locks.
// firstListing is the result of listLocks from before l was written.
func (l *lock) checkOthers(ctx context.Context, use backup.LockPurpose, firstListing map[string]time.Time) error {
	written, err := l.b.listLocks(ctx)
	if err != nil {
		return err
	}
	now, ok := written[l.names[len(l.names)-1]]
	if !ok {
		return errors.New("cannot lock the bucket: the lock object that was just written is missing from the bucket's listing")
	}
	var expired []string
	for name, at := range written {
		// A lock has expired if it was written more than lockTTL before our own lock. A lock dated more than
		// lockTTL after ours also counts as expired, because the bucket's clock might have been set back.
		//
		// But a live lock can have such a late date too, if this process was suspended after it wrote its own lock. So
		// a lock that changed between our two listings never counts as expired.
		if at.Equal(firstListing[name]) && now.Sub(at).Abs() > lockTTL {
			expired = append(expired, name)
		} else if _, isReleased := written[releasedPrefix+lockID(name)]; isReleased || lockID(name) == l.id {
			continue
		} else if use == backup.ToPrune || strings.HasPrefix(path.Base(name), string(backup.ToPrune)) {
			return fmt.Errorf("%w: another process holds %s; the lock of a killed process expires after %v", backup.ErrInUse, name, lockTTL)
		}
	}
	slices.SortFunc(expired, func(a, b string) int { return written[a].Compare(written[b]) })
	_ = l.b.removeLocks(ctx, expired) // Ignore the error: a leftover expired lock blocks no process.
	return nil
}

// removeLocks removes objects in order, and stops at the first failure. A write-once bucket can hold thousands of lock
// objects, and lets only the oldest go.
func (b *Bucket) removeLocks(ctx context.Context, names []string) error {
	ctx, cancel := context.WithTimeout(ctx, unlockTimeout)
	defer cancel()
	for batch := range slices.Chunk(names, maxRemovals) {
		if err := b.Remove(ctx, batch); err != nil {
			return err
		}
	}
	return nil
}

func (l *lock) Err() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	// Check both clocks. The monotonic clock stops while the machine is suspended, and the wall clock may be
	// set back.
	now := l.b.clock.Now()
	if l.lost = l.lost || max(now.Sub(l.written), now.Round(0).Sub(l.written.Round(0))) > lockRenewDeadline; l.lost {
		return fmt.Errorf("the lock on repository %s could not be renewed in time", l.b)
	}
	return nil
}

// Close releases the lock. If that fails, the lock expires.
func (l *lock) Close() error {
	l.stop()
	l.done.Wait()
	if l.b.removeLocks(context.Background(), l.names) != nil || l.mayReappear {
		ctx, cancel := context.WithTimeout(context.Background(), unlockTimeout)
		defer cancel()
		_ = l.b.putSmall(ctx, l.b.prefix+releasedPrefix+l.id, []byte("\n"))
	}
	return nil
}
