//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/pebbledash/pebbledash/benchmarks/process"
	"github.com/pebbledash/pebbledash/benchmarks/workload"
)

// profileName returns the path for a CPU profile, or "" if profiling is off.
func (t *turn) profileName(of string) string {
	if t.profiles == "" {
		return ""
	}
	return filepath.Join(t.profiles, fmt.Sprintf("%s-%s-%d", t.peer().name, of, t.repetition+1))
}

func cellName(load workload.Load, shape workload.Shape) string {
	return load.Name + "-" + strings.NewReplacer("/", "x", "@", "-to-").Replace(shape.String())
}

// takeProfiles takes a CPU profile of the server. In a cluster it profiles the leader and one follower.
func (c *cell) takeProfiles(ctx context.Context) error {
	if c.profile == "" || len(c.server) == 1 {
		return takeProfile(ctx, c.leader, c.profile, c.p.measure)
	}
	follower := c.server[0]
	if follower == c.leader {
		follower = c.server[1]
	}
	leaderErr := make(chan error, 1)
	go func() { leaderErr <- takeProfile(ctx, c.leader, c.profile+"-leader", c.p.measure) }()
	return errors.Join(takeProfile(ctx, follower, c.profile+"-follower", c.p.measure), <-leaderErr)
}

// takeProfile fetches a CPU profile from a server and writes it to name.pprof. It does nothing if name is empty.
func takeProfile(ctx context.Context, server *process.Server, name string, length time.Duration) error {
	if name == "" {
		return nil
	}
	seconds := int(math.Max(1, math.Floor(length.Seconds())))
	profile, err := server.Get(ctx, fmt.Sprintf("/debug/pprof/profile?seconds=%d", seconds))
	if err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Dir(name), 0o755); err != nil {
		return err
	}
	return os.WriteFile(name+".pprof", profile, 0o644)
}

// profileMembers starts a CPU profile of each server, for the warmup and the measurement.
func (t *turn) profileMembers(ctx context.Context, servers process.Cluster, of string) *errgroup.Group {
	var profiles errgroup.Group
	for i, s := range servers {
		name := t.profileName(fmt.Sprintf("%s-%dof%d", of, i+1, len(servers)))
		profiles.Go(func() error { return takeProfile(ctx, s, name, t.warmup+t.measure) })
	}
	return &profiles
}
