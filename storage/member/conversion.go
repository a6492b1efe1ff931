package member

import (
	"context"
	"errors"
	"strings"

	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/peer"
)

// This file has what storage/convert needs to turn etcd's data directory into a member's, and back.

// The subdirectories for the state, and for old files that stay until the operator deletes them.
const (
	StateName = stateName
	StrayName = strayName
)

// convertedSource begins the source in the [origin] of a converted cluster. The conversion's ID follows.
const convertedSource = "etcd's data directory, in conversion "

// ImportState is like [Restore], but writes only the state, and does not clean up. It uses cfg.File, Dir, Routes and
// Logger.
func ImportState(ctx context.Context, cfg RestoreConfig) (RestoreResult, error) {
	dir, err := newDataDir(DataDirConfig{Dir: cfg.Dir})
	if err != nil {
		return RestoreResult{}, err
	}
	cfg.FS = dir.fs
	return restoreState(ctx, cfg, dir)
}

// AdoptState makes dir, which holds the result of ImportState or a copy of it, the directory of the given member.
func AdoptState(dir string, id Identity, conversion uint64, state RestoreResult, createdBy string) error {
	d, err := newDataDir(DataDirConfig{Dir: dir})
	if err != nil {
		return err
	}
	d.minFormats = group.HeadFormats
	o := origin{Revision: state.Revision, Compacted: state.Compacted, Source: convertedSource + FormatID(conversion)}
	return d.initialize(id, joinResponse{Origin: o, Formats: d.maxFormats}, createdBy)
}

// conversion returns the ID of the conversion with which the cluster began, or 0.
func (o origin) conversion() uint64 {
	text, isConverted := strings.CutPrefix(o.Source, convertedSource)
	if id, err := parseID(text); isConverted && err == nil {
		return id
	}
	return 0
}

// AskConversion asks a running member for the ID of the conversion with which its cluster began. The ID may be 0.
func AskConversion(ctx context.Context, cfg Config, urls []string) (uint64, error) {
	cfg.complete()
	answer, err := fetchMemberList(ctx, cfg, urls, knownMembers, nil)
	return answer.Origin.conversion(), err
}

// Dial returns the configuration for connections to other members.
func (c *Config) Dial() peer.DialConfig { return c.dialConfig() }

// FirstPeers returns the other members' URLs in InitialCluster, or none if the member has run before.
func (c *Config) FirstPeers() []string {
	if d, err := newDataDir(c.dataDirConfig()); err != nil || d.exists(d.path(startedName)) {
		return nil
	}
	return c.initialPeerURLs()
}

// Retire durably moves the files of a stopped member to stray/<id>/. It may be repeated after a crash.
func Retire(dir string, id uint64) (err error) {
	d, err := newDataDir(DataDirConfig{Dir: dir})
	if err != nil {
		return err
	}
	if err := d.takeLock(); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, d.Close()) }()
	d.followLogDir()
	if err := d.lockLogDir(); err != nil {
		return err
	}
	aside, err := d.setAside(repairRecord{NewID: id, Verdict: &verdict{HasStrayWrites: true}})
	if err != nil {
		return err
	}
	for _, sub := range dataSubdirs() {
		_ = d.fs.Remove(d.fs.PathJoin(d.dir, sub)) // A mount point stays.
	}
	return d.move([]string{repairName, walDirName}, d.dir, aside)
}

// SeparateLogDir returns the member's --wal-dir, or "".
func (d *DataDir) SeparateLogDir() string { return d.walDir }
