package options

import (
	"errors"
	"fmt"
	"time"

	"github.com/spf13/pflag"
)

const (
	defaultName = "default"
	// maxElectionMillis is etcd's upper bound for --election-timeout.
	maxElectionMillis = 50_000
)

// MemberOptions describe this member.
type MemberOptions struct {
	Name           string
	DataDir        string
	WALDir         string
	HeartbeatMS    uint
	ElectionMS     uint
	ListenPeerURLs URLs
	PreVote        bool
	// ElectionTickAdvance is ignored. If a member finds no leader at startup, it always calls an early election.
	ElectionTickAdvance bool
}

func newMemberOptions() *MemberOptions {
	return &MemberOptions{
		Name:           defaultName,
		HeartbeatMS:    100,
		ElectionMS:     1000,
		ListenPeerURLs: mustURLs(defaultPeerURL),
		PreVote:        true,

		ElectionTickAdvance: true,
	}
}

// AddFlags registers the flags for these options with fs.
func (o *MemberOptions) AddFlags(fs *pflag.FlagSet) {
	fs.StringVar(&o.Name, "name", o.Name, "Name of this member, unique in its cluster.")
	fs.StringVar(&o.DataDir, "data-dir", o.DataDir, "Directory of this member's data. (default ${name}.etcd)")
	fs.StringVar(&o.WALDir, "wal-dir", o.WALDir,
		"Directory of the raft log, to put it on a disk of its own. A log that is already in --data-dir stays there until you move it.")
	fs.UintVar(&o.HeartbeatMS, "heartbeat-interval", o.HeartbeatMS, "Milliseconds between heartbeats of a leader.")
	fs.UintVar(&o.ElectionMS, "election-timeout", o.ElectionMS,
		"Milliseconds without a heartbeat after which a follower starts an election; at least five heartbeat intervals.")
	fs.Var(&o.ListenPeerURLs, "listen-peer-urls",
		"URLs on which to listen for other members: http, https, unix or unixs.")
	fs.BoolVar(&o.PreVote, "pre-vote", o.PreVote,
		"Check that an election can be won before starting it. Always enabled; setting this flag to false is an error.")
	fs.BoolVar(&o.ElectionTickAdvance, "initial-election-tick-advance", o.ElectionTickAdvance,
		"At startup, begin an election early if no leader is found. Always on; false has no effect.")
}

// Validate checks these options, and returns an error for each problem that it finds.
func (o *MemberOptions) Validate() []error {
	var errs []error
	if o.Name == "" {
		errs = append(errs, fmt.Errorf("--name must not be empty"))
	}
	if o.HeartbeatMS == 0 {
		errs = append(errs, fmt.Errorf("--heartbeat-interval must be >0 (set to %dms)", o.HeartbeatMS))
	}
	switch {
	case o.ElectionMS == 0:
		errs = append(errs, fmt.Errorf("--election-timeout must be >0 (set to %dms)", o.ElectionMS))
	case o.ElectionMS > maxElectionMillis:
		errs = append(errs, fmt.Errorf("--election-timeout[%dms] must be at most %dms",
			o.ElectionMS, maxElectionMillis))
	case o.HeartbeatMS > o.ElectionMS/5:
		errs = append(errs, fmt.Errorf("--election-timeout[%dms] must be at least 5 times --heartbeat-interval[%dms]",
			o.ElectionMS, o.HeartbeatMS))
	}
	if !o.PreVote {
		errs = append(errs, errors.New("--pre-vote=false is not supported: without pre-vote, a member that was cut off would disrupt the cluster when it reconnects"))
	}
	if len(o.ListenPeerURLs) == 0 {
		errs = append(errs, errors.New("--listen-peer-urls must not be empty"))
	}
	return append(errs, o.ListenPeerURLs.checkBind("listen-peer-urls")...)
}

func (o *MemberOptions) applyTo(c *CompletedConfig) {
	c.Name = o.Name
	c.DataDir = o.DataDir
	c.WALDir = o.WALDir
	c.ListenPeerURLs = o.ListenPeerURLs.list()
	c.HeartbeatInterval = time.Duration(o.HeartbeatMS) * time.Millisecond
	c.ElectionTimeout = time.Duration(o.ElectionMS) * time.Millisecond
	if !o.ElectionTickAdvance {
		c.Warnings = append(c.Warnings, "--initial-election-tick-advance=false has no effect: a member without a leader always starts an election early")
	}
}
