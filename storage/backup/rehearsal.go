package backup

import (
	"context"
	"errors"
	"fmt"
	"path"
	"strings"
	"time"
)

// ErrNotRestorable means that a rehearsal has found lost, damaged or archived data.
var ErrNotRestorable = errors.New("the newest backup or its later changes cannot be restored")

// Rehearse restores the newest backup of a line and its later segments, and checks the result as [Repository.Verify]
// does. It records a success in the repository. The line's name may be empty if the newest moment is unambiguous.
func (c *Catalog) Rehearse(ctx context.Context, line string, s Scratch) (v VerifyResult, err error) {
	r := c.repository
	p, err := c.Newest(line)
	if err != nil {
		return v, fmt.Errorf("%w: %w", ErrNotRestorable, err)
	}
	// A rehearsal runs unattended, maybe beside a member, so it must not fill the disk. Not every FS knows its space.
	if usage, err := s.FS.GetDiskUsage(s.FS.PathDir(s.Dir)); err == nil && usage.AvailBytes < 2*uint64(p.Bytes()) {
		return v, fmt.Errorf("a rehearsal needs %d MiB in the scratch directory, but only %d MiB are free: set --scratch-dir",
			2*p.Bytes()>>20+1, usage.AvailBytes>>20)
	}
	switch err := r.Verify(ctx, []Check{{Plan: p}}, s, func(result VerifyResult) { v = result }); {
	case err != nil:
		return v, err
	case len(v.Damage) > 0:
		return v, fmt.Errorf("%w: %s", ErrNotRestorable, strings.Join(v.Damage, "; "))
	case errors.As(v.Err, new(unreadableError)) && !isDiskFull(v.Err) && !isInterruption(v.Err) && r.isObjectFault(ctx, v.Err):
		return v, fmt.Errorf("%w: %w", ErrNotRestorable, v.Err)
	case v.Err != nil:
		return v, v.Err
	}
	if err := r.write(ctx, path.Join(rehearsalsName, p.Line, r.clock.Now().UTC().Format(idLayout)), nil); err != nil {
		return v, fmt.Errorf("the restore succeeded, but cannot be recorded: %w", r.writeError(err))
	}
	return v, nil
}

// LastRehearsal returns the time of a line's last successful rehearsal, or the zero time.
func (r *Repository) LastRehearsal(ctx context.Context, line string) (last time.Time, err error) {
	err = r.listRehearsals(ctx, line, func(_ string, at time.Time) {
		// A record from a clock that was far ahead must not put off the next rehearsals.
		if at.After(last) && r.clock.Since(at) > -minClockJump {
			last = at
		}
	})
	return last, err
}

func (r *Repository) listRehearsals(ctx context.Context, line string, fn func(name string, at time.Time)) error {
	ownNames := ownNamesPattern()
	err := r.store.List(ctx, path.Join(rehearsalsName, line), func(name string, _ int64) error {
		if at, err := time.Parse(idLayout, path.Base(name)); err == nil && ownNames.MatchString(name) {
			fn(name, at)
		}
		return nil
	})
	if err != nil {
		return r.readError(err)
	}
	return nil
}

// expiredRehearsals returns the records that are older than all backups, except for the last one of each line.
func (c *Catalog) expiredRehearsals(ctx context.Context) (expired []string, err error) {
	last := map[string]string{}
	err = c.repository.listRehearsals(ctx, "", func(name string, at time.Time) {
		if len(c.Backups) == 0 || !at.Before(c.Backups[0].Time) {
			return
		}
		if line := path.Base(path.Dir(name)); c.line(line) != nil {
			name, last[line] = min(name, last[line]), max(name, last[line])
		}
		if name != "" {
			expired = append(expired, name)
		}
	})
	return expired, err
}
