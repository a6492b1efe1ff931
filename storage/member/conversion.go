package member

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/pebbledash/pebbledash/storage/internal/bootstrap"
	"github.com/pebbledash/pebbledash/storage/internal/datadir"
	"github.com/pebbledash/pebbledash/storage/internal/identity"
	"github.com/pebbledash/pebbledash/storage/internal/peerapi"
	"github.com/pebbledash/pebbledash/storage/peer"
)

// This file has what storage/convert needs to turn etcd's data directory into a member's, and back.

// The subdirectories for the state, and for old files that stay until the operator deletes them.
const (
	StateName = datadir.StateName
	StrayName = datadir.StrayName
)

// convertedSource begins the source in the [identity.Origin] of a converted cluster. The conversion's ID follows.
const convertedSource = "etcd's data directory, in conversion "

// ImportState is like [Restore], but writes only the state, and does not clean up. It uses cfg.File, Dir, Routes and
// Logger.
func ImportState(ctx context.Context, cfg RestoreConfig) (RestoreResult, error) {
	return bootstrap.ImportState(ctx, cfg)
}

// AdoptState makes dir, which holds the result of ImportState or a copy of it, the directory of the given member.
func AdoptState(dir string, id Identity, conversion uint64, state RestoreResult, createdBy string) error {
	d, err := datadir.New(DataDirConfig{Dir: dir})
	if err != nil {
		return err
	}
	o := identity.Origin{Revision: state.Revision, Compacted: state.Compacted, Source: convertedSource + FormatID(conversion)}
	return d.Initialize(id, identity.Cluster{Origin: o}, createdBy)
}

// RequestRaise makes the cluster raise its revision before it serves, because etcd may have given later ones. dir is as in AdoptState.
func RequestRaise(dir string) error {
	d, err := datadir.New(DataDirConfig{Dir: dir})
	if err != nil {
		return err
	}
	return d.RequestRaise(0)
}

// conversionOf returns the ID of the conversion with which the cluster began, or 0.
func conversionOf(o identity.Origin) uint64 {
	text, isConverted := strings.CutPrefix(o.Source, convertedSource)
	if id, err := identity.ParseID(text); isConverted && err == nil {
		return id
	}
	return 0
}

// AskConversion asks a running member for the ID of the conversion with which its cluster began. The ID may be 0.
func AskConversion(ctx context.Context, cfg Config, urls []string) (uint64, error) {
	cfg.complete()
	answer, err := cfg.client().Describe(ctx, urls, nil)
	return conversionOf(answer.Origin), err
}

// IsOutOfService reports whether the member at the URLs is known to have no leader. It may wait for its repair.
func IsOutOfService(ctx context.Context, cfg Config, urls []string) bool {
	cfg.complete()
	return slices.ContainsFunc(cfg.client().Ask(ctx, urls, false, nil), func(a peerapi.Answer) bool {
		return a.IsWaiting() || (a.Standing != nil && !a.HasLeader())
	})
}

// Dial returns the configuration for connections to other members.
func (c *Config) Dial() peer.DialConfig { return c.dialConfig() }

// FirstPeers returns the other members' URLs in InitialCluster, or none if the member has run before.
func (c *Config) FirstPeers() []string {
	if f := datadir.Survey(c.dataDirConfig()); f.HasStarted || f.IsExchanging || f.IsMoving || (f.Obstacle != nil && !f.HasIdentity()) {
		return nil
	}
	return append(c.claim().OtherURLs(), c.JoinURLs...)
}

// Retire durably moves the files of a stopped member to stray/<id>/. It may be repeated after a crash.
func Retire(dir string, id uint64) error {
	d, err := datadir.LockStopped(DataDirConfig{Dir: dir})
	if err != nil {
		return err
	}
	return errors.Join(d.Retire(FormatID(id)), d.Close())
}

// SetRevertCheck sets the function that answers the other members' calls of [Member.AskCanRevert].
func (m *Member) SetRevertCheck(check func(context.Context) error) { m.revertCheck.Store(&check) }

// AskCanRevert returns the reason why another member could not return to etcd now.
func (m *Member) AskCanRevert(ctx context.Context, id uint64) error {
	if m.network.Peers() == nil {
		return peer.ErrNotSent
	}
	reason, err := m.network.Peers().Call(ctx, id, peerapi.MethodCanRevert, nil)
	if err != nil {
		return fmt.Errorf("it does not answer: %w", err)
	}
	if len(reason) > 0 {
		return errors.New(string(reason))
	}
	return nil
}

func (h handler) serveCanRevert(ctx context.Context) (reason []byte) {
	check := h.m.revertCheck.Load()
	if check == nil {
		return []byte("it is starting: try again when it is ready")
	}
	if err := (*check)(ctx); err != nil {
		return []byte(err.Error())
	}
	return nil
}
