package convert

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/snapshot"
)

// checkTimeout limits the check of a cluster, in which each member reads all its keys twice.
const checkTimeout = 20 * time.Minute

// A RevertResult describes what etcd gets. Its JSON is part of the file format.
type RevertResult struct {
	// DatabaseBytes is the size of etcd's database.
	DatabaseBytes int64 `json:"database_bytes"`
	// QuotaBytes is [Folder.QuotaBytes].
	QuotaBytes int64 `json:"quota_bytes"`
	// FlagChanges is [Folder.FlagChanges].
	FlagChanges string `json:"flag_changes,omitempty"`
	// PlaneQuotas holds the rows of [snapshot.QuotasTable], which etcd ignores.
	PlaneQuotas map[string]string `json:"plane_quotas,omitempty"`
	// Unchecked lists what a dry run could not check.
	Unchecked []string `json:"unchecked,omitempty"`
}

// checkCluster returns an error if a return to etcd would fail. It is the whole dry run, and the first step of a real one,
// before any member stops serving.
func (f Folder) checkCluster(ctx context.Context, m *member.Member, cfg *member.Config) (res RevertResult, err error) {
	var background sync.WaitGroup
	defer background.Wait()
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	background.Go(func() { f.showLife(ctx, cfg.Clock) })
	members := m.Members()
	for _, other := range members {
		if err := checkCanRevert(ctx, m, cfg, other); err != nil {
			return res, fmt.Errorf("%s %w", nameOf(other), err)
		}
	}
	_, quotas, err := m.LinearizableRecords(ctx, snapshot.QuotasTable)
	if err != nil {
		return res, err
	}
	res.QuotaBytes = f.QuotaBytes
	res.FlagChanges = f.FlagChanges
	res.PlaneQuotas = snapshot.QuotasOf(0, quotas).Rows

	answers := make([]error, len(members))
	var asks sync.WaitGroup
	for i, other := range members {
		asks.Go(func() {
			if other.ID == m.Status().MemberID {
				res.DatabaseBytes, answers[i] = f.checkMember(ctx, m, cfg)
			} else {
				answers[i] = m.AskCanRevert(ctx, other.ID)
			}
		})
	}
	asks.Wait()
	for i, answer := range answers {
		if answer != nil {
			err = errors.Join(err, fmt.Errorf("%s cannot take part: %w", nameOf(members[i]), answer))
		}
	}
	if err != nil || len(members) == 1 {
		return res, err
	}
	return res, compareMembers(ctx, m, &res)
}

func nameOf(m member.Info) string { return cmp.Or(m.Name, member.FormatID(m.ID)) }

// compareMembers returns an error if the members would write different keys and values.
func compareMembers(ctx context.Context, m *member.Member, res *RevertResult) error {
	c, err := m.Compare(ctx)
	if len(c.Different) > 0 {
		return errors.New("the members have different data: " + differenceRemedy)
	}
	// A compaction can spoil the comparison. The members compare their exports anyway.
	if err != nil || len(c.Missing) > 0 {
		res.Unchecked = append(res.Unchecked, "whether all members have the same data")
	}
	return ctx.Err()
}

// checkCanRevert returns an error if a member could not take part. The text continues the member's name.
func checkCanRevert(ctx context.Context, m *member.Member, cfg *member.Config, other member.Info) error {
	if other.ID != m.Status().MemberID {
		if !m.IsConnected(other.ID) {
			return errors.New("is not running: start or remove that member")
		}
	} else if len(m.Members()) == 1 || slices.Equal(other.PeerURLs, cfg.PeerURLs) {
		return nil
	}
	if !IsServedByUs(ctx, other.PeerURLs, cfg.Dial()) {
		return fmt.Errorf("cannot be reached at its peer URLs %v: if it has moved, run \"etcdctl member update\"", other.PeerURLs)
	}
	return nil
}

// checkMember returns the size of etcd's database, or an error if this member could not write and install it.
func (f Folder) checkMember(ctx context.Context, m *member.Member, cfg *member.Config) (databaseBytes int64, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	err = m.Snapshot(ctx, func(size int64) io.Writer {
		databaseBytes = size
		cancel()
		return io.Discard
	})
	if databaseBytes == 0 {
		return 0, fmt.Errorf("cannot read its data: %w", err)
	}
	// The member restarts before its export, and then flushes its memtables.
	flushBytes := min(databaseBytes, 2*int64(cmp.Or(cfg.MemTableBytes, member.DefaultMemTableBytes)))
	needed := uint64(databaseBytes + flushBytes + SpareBytes)
	if left := f.freeBytes(); left < needed {
		return 0, fmt.Errorf("%w: %s has %d MiB free, and needs %d MiB for etcd's files; free some space, or enlarge the disk",
			syscall.ENOSPC, f.DataDir, left>>20, needed>>20+1)
	}
	return databaseBytes, f.checkCanJoin(m, cfg)
}

// checkCanJoin is the quick part of checkMember. Each member repeats it just before it stops serving.
func (f Folder) checkCanJoin(m *member.Member, cfg *member.Config) error {
	if cfg.ForceNewCluster && len(m.Members()) > 1 {
		return errors.New("restart the member without --force-new-cluster")
	}
	if err := f.checkSpare(); err != nil {
		return err
	}
	return f.rehearseEtcds()
}
