package leasing

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/internal/link"
	"github.com/pebbledash/pebbledash/storage/internal/node"
	"github.com/pebbledash/pebbledash/storage/internal/peerapi"
	"github.com/pebbledash/pebbledash/storage/internal/replica"
	"github.com/pebbledash/pebbledash/storage/lease"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

const (
	// maxExpiryBatchLeases bounds the number of lease revocations in one batch. Other requests run between two batches.
	maxExpiryBatchLeases = 512
	// maxExpiryBatchKeys roughly bounds the number of keys that one batch deletes. For scale: kube-apiserver attaches
	// up to 1,000 Event objects to one lease.
	maxExpiryBatchKeys = 1000
	// checkpointBatch is the maximum number of leases whose remaining TTLs are saved in one write.
	checkpointBatch = 1000
	// maxRenewBatch is the maximum number of leases that one call renews. It is part of the protocol between members.
	maxRenewBatch = 4096
)

// KeeperConfig connects a [Keeper] to the paths of reads and writes.
type KeeperConfig struct {
	// DoLocal runs a write on this member, which must be the sequencer.
	DoLocal func(context.Context, evaluate.Op, evaluate.TableVersion) (evaluate.Result, error)
}

// Keeper renews and expires leases while this member is the sequencer.
type Keeper struct {
	env      *node.Env
	replicas *replica.Set
	leases   *Leases
	seq      *link.Sequencer
	cfg      KeeperConfig

	// clearingRenewals counts the calls of ServeRenew that wait for the log, to clear checkpoints.
	clearingRenewals atomic.Int64
}

// NewKeeper returns a Keeper of the leases. The caller must run [Keeper.Expire] and [Keeper.ReportServing].
func NewKeeper(env *node.Env, leases *Leases, seq *link.Sequencer, cfg KeeperConfig) *Keeper {
	return &Keeper{env: env, replicas: leases.replicas, leases: leases, seq: seq, cfg: cfg}
}

// LeaseInfo describes a lease.
type LeaseInfo struct {
	ID int64
	// GrantedTTL is the full time to live, in seconds. TTL is the number of seconds that remain.
	GrantedTTL, TTL int64
	// Keys holds the attached keys in sorted order. It is set only if the keys were requested.
	Keys [][]byte
}

// RenewBatch renews the first leases of ids, at least one, in one round trip. It returns their new TTLs in
// seconds, with 0 for a lease that does not exist.
func (lk *Keeper) RenewBatch(ctx context.Context, ids []int64) ([]int64, error) {
	reply, err := lk.seq.CallConfirmed(ctx, peerapi.MethodRenew, encodeVarints(ids[:min(len(ids), maxRenewBatch)]))
	if errors.Is(err, lease.ErrNotFound) {
		return []int64{0}, nil // v0.4.0 answers so for a single lease.
	}
	if err != nil {
		return nil, err
	}
	return decodeVarints(reply, len(ids))
}

var errBadLease = errors.New("member: malformed lease message from another member")

func encodeVarints(values []int64) (b []byte) {
	for _, v := range values {
		b = binary.AppendVarint(b, v)
	}
	return b
}

// decodeVarints decodes at least one value, and at most limit.
func decodeVarints(b []byte, limit int) (values []int64, _ error) {
	for len(b) > 0 || len(values) == 0 {
		v, n := binary.Varint(b)
		if n <= 0 || len(values) == limit {
			return nil, errBadLease
		}
		values = append(values, v)
		b = b[n:]
	}
	return values, nil
}

// ServeRenew implements LeaseRenewBatch on the sequencer.
func (lk *Keeper) ServeRenew(ctx context.Context, payload []byte) ([]byte, error) {
	ids, err := decodeVarints(payload, maxRenewBatch)
	if err != nil {
		return nil, err
	}
	epoch := lk.replicas.Line.Epoch()
	ttls := make([]int64, len(ids))
	var resets []lease.Remaining
	for i, id := range ids {
		ttl, reset, err := lk.leases.Renew(ctx, id)
		if err != nil && !errors.Is(err, lease.ErrNotFound) {
			return nil, peerapi.ToNotSequencerError(err)
		}
		ttls[i] = ttl
		if reset {
			resets = append(resets, lease.Remaining{ID: id})
		}
	}
	if len(resets) > 0 {
		lk.clearingRenewals.Add(1)
		_, err := lk.cfg.DoLocal(ctx, &evaluate.LeaseCheckpoint{Remaining: resets}, evaluate.TableVersion{})
		lk.clearingRenewals.Add(-1)
		if err != nil {
			return nil, err
		}
	}
	// Confirm that we are still the sequencer. A newer one would not know of the renewals, and may have granted a lease
	// that we have not found.
	if len(resets) < len(ids) && (slices.Contains(ttls, 0) || !lk.replicas.Core.IsSoleVoter()) {
		if err := lk.seq.Confirm(ctx, mvcc.OnlyCore); err != nil {
			return nil, err
		}
	}
	if lk.replicas.Line.Epoch() != epoch {
		return nil, group.ErrNotSequencer
	}
	return encodeVarints(ttls), nil
}

// TimeToLive describes a lease, or returns lease.ErrNotFound. In both cases this member then has all records that were
// acknowledged before the call.
func (lk *Keeper) TimeToLive(ctx context.Context, id int64, keys bool) (LeaseInfo, error) {
	var groups mvcc.GroupSet
	if keys {
		groups = lk.replicas.Groups
	}
	reply, err := lk.seq.CallLinearizable(ctx, peerapi.MethodTimeToLive, binary.AppendVarint(nil, id), groups)
	if errors.Is(err, lease.ErrNotFound) && !lk.seq.IsLocal() {
		// An error carries no read point, and the response must not show a revision at which the lease was still alive.
		err = cmp.Or(lk.seq.CatchUp(ctx, 0), err)
	}
	if err != nil {
		return LeaseInfo{}, err
	}
	info := LeaseInfo{ID: id}
	var n, k int
	info.GrantedTTL, n = binary.Varint(reply)
	info.TTL, k = binary.Varint(reply[max(n, 0):])
	if n <= 0 || k <= 0 {
		return LeaseInfo{}, errBadLease
	}
	if keys {
		info.Keys, err = lk.claimLeaseKeys(ctx, id)
	}
	return info, err
}

// claimLeaseKeys is like LeaseKeys, but claims the memory for the keys while it reads them.
func (lk *Keeper) claimLeaseKeys(ctx context.Context, id int64) ([][]byte, error) {
	if !lk.env.Hold() {
		return nil, group.ErrStopped
	}
	defer lk.env.Release()
	const (
		keyOverhead = 48
		stepBytes   = 64 << 10
	)
	claim := evaluate.MemoryOf(ctx)
	var keys [][]byte
	var usedBytes, claimedBytes int
	err := lk.replicas.Space.EachAttachedKey(lk.env.UntilStop(ctx), id, func(key []byte) error {
		if len(keys) == cap(keys) {
			keys = slices.Grow(keys, len(keys)) // append would copy a long list about five times.
		}
		keys = append(keys, key)
		if usedBytes += keyOverhead + len(key); usedBytes <= claimedBytes {
			return nil
		}
		claimedBytes = (usedBytes/stepBytes + 1) * stepBytes
		return claim.Need(claimedBytes)
	})
	if err != nil {
		return nil, err
	}
	slices.SortFunc(keys, bytes.Compare)
	return keys, nil
}

// ServeTimeToLive implements LeaseTimeToLive on the sequencer. It does not list the keys.
func (lk *Keeper) ServeTimeToLive(ctx context.Context, payload []byte) ([]byte, error) {
	id, n := binary.Varint(payload)
	if n <= 0 {
		return nil, errBadLease
	}
	if err := lk.seq.Confirm(ctx, mvcc.OnlyCore); err != nil {
		return nil, err
	}
	granted, remaining, err := lk.leases.TimeToLive(id)
	if err != nil {
		return nil, peerapi.ToNotSequencerError(err)
	}
	return binary.AppendVarint(binary.AppendVarint(nil, granted), remaining), nil
}

// Expire revokes expired leases, and checkpoints the remaining time of long-lived leases.
func (lk *Keeper) Expire(ctx context.Context) {
	for lk.leases.Wait(ctx) == nil {
		lk.RevokeExpired(ctx, lk.expired)
		if due := lk.leases.DueCheckpoints(checkpointBatch); len(due) > 0 {
			lk.leases.CheckpointDone(due, lk.Checkpoint(ctx, due))
		}
	}
}

// Checkpoint saves each given lease's remaining time in the log.
func (lk *Keeper) Checkpoint(ctx context.Context, due []lease.Remaining) error {
	op := &evaluate.LeaseCheckpoint{Remaining: due}
	// Check each lease again at evaluation. By then a client may have reused the ID, or renewed the lease in a new
	// epoch.
	_, err := lk.cfg.DoLocal(evaluate.OnlyIfDue(ctx, lk.leases.IsCheckpointing), op, evaluate.TableVersion{})
	return err
}

// expired returns the leases that are to be revoked next, the oldest first.
func (lk *Keeper) expired(ctx context.Context) []int64 {
	return revocationBatch(lk.leases.Expired, func(id int64) int {
		// An inexact count is acceptable: it only determines the size of the batch. The revocation itself finds all
		// keys.
		attached, _ := lk.replicas.Space.AttachedKeys(ctx, id, maxExpiryBatchKeys)
		return len(attached)
	})
}

// revocationBatch collects expired leases until it has maxExpiryBatchLeases leases or maxExpiryBatchKeys keys.
func revocationBatch(expired func(n int) []int64, keysOf func(id int64) int) (ids []int64) {
	for keys := 0; len(ids) < maxExpiryBatchLeases && keys < maxExpiryBatchKeys; {
		next := expired(1)
		if len(next) == 0 {
			break
		}
		ids = append(ids, next...)
		keys += keysOf(next[0])
	}
	return ids
}

// RevokeExpired revokes a batch of expired leases concurrently, so that the revocations share a log entry. Each
// revocation gets its own revision.
func (lk *Keeper) RevokeExpired(ctx context.Context, expired func(context.Context) []int64) {
	// Check each lease again at evaluation. By then a client may have reused the ID, or a new epoch may have extended
	// the lease.
	ctx = evaluate.OnlyIfDue(ctx, lk.leases.IsRevoking)
	var wg sync.WaitGroup
	for _, id := range expired(ctx) {
		wg.Go(func() {
			_, err := lk.cfg.DoLocal(ctx, &evaluate.LeaseRevoke{ID: id}, evaluate.TableVersion{})
			if err == nil {
				return
			}
			if !errors.Is(err, lease.ErrNotFound) {
				lk.env.Logger.Warn("could not revoke an expired lease; retrying", "lease", id, "error", err)
			}
			lk.leases.RevokeFailed(id)
		})
	}
	wg.Wait()
}
