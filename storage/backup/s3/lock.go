package s3

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"path"
	"strings"
	"sync"
	"time"

	"github.com/minio/minio-go/v7"

	"github.com/pebbledash/pebbledash/storage/backup"
)

// To lock a bucket, a process writes an object named "locks/<purpose>-<random>". It then lists all lock objects to look
// for conflicts. Writing comes first, so at least one of two racing processes sees the other's lock.
//
// The holder renews its lock by rewriting the object. Without renewal, the lock expires after lockTTL, measured by the
// bucket's clock. So a suspended process can lose its lock without noticing. [backup.Repository.Prune] is designed to
// tolerate this.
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
)

type lock struct {
	b    *Bucket
	name string
	stop context.CancelFunc
	done sync.WaitGroup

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
	l := &lock{b: b, name: path.Join(locksName, string(use)+"-"+rand.Text())}
	ctx, l.stop = context.WithCancel(ctx)
	before, err := b.listLocks(ctx)
	if err == nil {
		l.written = b.clock.Now()
		err = l.write(ctx)
	}
	if err == nil {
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
	if err := l.b.putSmall(ctx, l.b.prefix+l.name, []byte("\n")); err != nil {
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

// LocksExpire implements backup.Store.
func (*Bucket) LocksExpire() bool { return true }

// listLocks returns the time of each lock's last write, according to the bucket's clock.
func (b *Bucket) listLocks(ctx context.Context) (map[string]time.Time, error) {
	written := map[string]time.Time{}
	return written, b.list(ctx, locksName, func(name string, o minio.ObjectInfo) error {
		written[name] = o.LastModified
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
	now, ok := written[l.name]
	if !ok {
		return errors.New("cannot lock the bucket: the lock object that was just written is missing from the bucket's listing")
	}
	delete(written, l.name)
	var expired []string
	for name, at := range written {
		// A lock has expired if it was written more than lockTTL before our own lock. A lock dated more than
		// lockTTL after ours also counts as expired, because the bucket's clock might have been set back.
		//
		// But a live lock can have such a late date too, if this process was suspended after it wrote its own lock. So
		// a lock that changed between our two listings never counts as expired.
		if at.Equal(firstListing[name]) && now.Sub(at).Abs() > lockTTL {
			expired = append(expired, name)
		} else if use == backup.ToPrune || strings.HasPrefix(path.Base(name), string(backup.ToPrune)) {
			return fmt.Errorf("%w: another process holds %s; the lock of a killed process expires after %v", backup.ErrInUse, name, lockTTL)
		}
	}
	_ = l.b.Remove(ctx, expired) // Ignore the error: a leftover expired lock blocks no process.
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

// Close removes the lock. If that fails, the lock expires.
func (l *lock) Close() error {
	l.stop()
	l.done.Wait()
	ctx, cancel := context.WithTimeout(context.Background(), lockRenewInterval)
	defer cancel()
	_ = l.b.Remove(ctx, []string{l.name})
	return nil
}
