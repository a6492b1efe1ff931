//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"github.com/pebbledash/pebbledash/benchmarks/process"
)

const quotaFlag = "--quota-backend-bytes=8589934592"

// site is a new cluster, whose members each have a new disk.
type site struct {
	dir     string
	disks   disks
	cluster process.Cluster
	// contacts holds the members that clients use.
	contacts process.Cluster
}

// start starts the cluster in a new directory below parent. The caller must call remove, also after an error.
func (s *site) start(ctx context.Context, parent string, c cell, program store) (err error) {
	if s.dir, err = os.MkdirTemp(parent, "grid-"); err != nil {
		return err
	}
	if err := s.disks.mount(s.dir, c.members, c.disk.syncDelay); err != nil {
		return err
	}
	options := process.Options{TLS: true, Args: append([]string{quotaFlag}, program.args...)}
	if s.cluster, err = process.Start(ctx, program.binary, s.dir, c.members, options); err != nil {
		return err
	}
	for _, server := range s.cluster {
		if err := s.disks.throttle.Attach(server.Pid()); err != nil {
			return err
		}
	}
	s.contacts = s.cluster
	if !c.usesFollower() {
		return nil
	}
	leader, err := s.cluster.Leader(ctx)
	if err != nil {
		return err
	}
	follower := (slices.Index(s.cluster, leader) + 1) % len(s.cluster)
	s.contacts = process.Cluster{s.cluster[follower]}
	return nil
}

func (s *site) endpoints() endpoints {
	to := endpoints{Dir: s.dir}
	for _, server := range s.contacts {
		to.Addresses = append(to.Addresses, server.Address)
	}
	return to
}

// checkFollower returns an error unless another member than the clients' leads.
func (s *site) checkFollower(ctx context.Context) error {
	leader, err := s.cluster.Leader(ctx)
	if err != nil {
		return fmt.Errorf("no leader at the end: %w", err)
	}
	if slices.Contains(s.contacts, leader) {
		return errors.New("the clients' member has become the leader")
	}
	return nil
}

// keepFiles copies the members' logs and metrics to files whose paths begin with prefix.
func (s *site) keepFiles(ctx context.Context, prefix string) error {
	for i, server := range s.cluster {
		log, logErr := os.ReadFile(filepath.Join(memberDir(s.dir, i), "log"))
		metrics, err := server.Get(ctx, "/metrics")
		if err := errors.Join(logErr, err); err != nil {
			return err
		}
		for suffix, data := range map[string][]byte{".log": log, ".metrics": metrics} {
			if err := os.WriteFile(fmt.Sprintf("%s-m%d%s", prefix, i+1, suffix), data, 0o644); err != nil {
				return err
			}
		}
	}
	return nil
}

// remove removes all that start has made. It also reports a server that has exited by itself.
func (s *site) remove() error {
	// Lift the limits first, because a killed server still waits for its writes.
	errs := []error{s.disks.limit(disk{})}
	for _, server := range s.cluster {
		errs = append(errs, server.CheckRunning(), server.Kill())
	}
	errs = append(errs, s.disks.remove(), os.RemoveAll(s.dir))
	return errors.Join(errs...)
}
