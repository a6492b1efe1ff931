//go:build linux

package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"time"
)

// memberChangeTimeout is how long to retry a membership change. The store refuses such a change if a learner is
// catching up or if a member has only just connected.
const memberChangeTimeout = 2 * time.Minute

// tool runs an external program, such as etcdctl, and returns its standard output.
func tool(ctx context.Context, binary string, args ...string) ([]byte, error) {
	out, err := exec.CommandContext(ctx, binary, args...).Output()
	if failed, ok := errors.AsType[*exec.ExitError](err); ok {
		return nil, fmt.Errorf("command \"%s %s\" failed: %s", binary, strings.Join(args, " "), failed.Stderr)
	}
	return out, err
}

func (s *store) etcdctl(ctx context.Context, endpoints []string, args ...string) ([]byte, error) {
	connection := append(s.tlsArgs("--cacert", "--cert", "--key"), "--endpoints="+strings.Join(endpoints, ","))
	return tool(ctx, s.binaries["etcdctl"], append(connection, args...)...)
}

// etcdctlWithRetry runs an etcdctl command, and retries it until it succeeds or memberChangeTimeout expires.
func (s *store) etcdctlWithRetry(ctx context.Context, endpoints []string, args ...string) error {
	ctx, cancel := context.WithTimeout(ctx, memberChangeTimeout)
	defer cancel()
	for {
		_, err := s.etcdctl(ctx, endpoints, args...)
		if err == nil || !pause(ctx, 100*time.Millisecond) {
			return err
		}
	}
}

// memberID returns the ID of the first member that satisfies the predicate. The predicate receives an empty name for a
// learner that has not started yet.
func (s *store) memberID(ctx context.Context, endpoints []string, predicate func(name string, learner bool) bool) (string, error) {
	out, err := s.etcdctl(ctx, endpoints, "member", "list", "--write-out=json")
	if err != nil {
		return "", err
	}
	var list struct {
		Members []struct {
			ID        uint64
			Name      string
			IsLearner bool
		}
	}
	if err := json.Unmarshal(out, &list); err != nil {
		return "", err
	}
	for _, m := range list.Members {
		if predicate(m.Name, m.IsLearner) {
			return strconv.FormatUint(m.ID, 16), nil
		}
	}
	return "", fmt.Errorf("the requested member is not in the member list: %s", out)
}

func (s *store) removeMember(ctx context.Context, endpoints []string, name string) error {
	id, err := s.memberID(ctx, endpoints, func(n string, _ bool) bool { return n == name })
	if err != nil {
		return err
	}
	_, err = s.etcdctl(ctx, endpoints, "member", "remove", id)
	return err
}

func (s *store) addLearner(ctx context.Context, endpoints []string, i int) error {
	return s.etcdctlWithRetry(ctx, endpoints, "member", "add", memberName(i), "--learner", "--peer-urls="+memberURL(peerPort, i))
}

// promote promotes the only learner to a voter.
func (s *store) promote(ctx context.Context, endpoints []string, name string) error {
	id, err := s.memberID(ctx, endpoints, func(_ string, learner bool) bool { return learner })
	if err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	return s.etcdctlWithRetry(ctx, endpoints, "member", "promote", id)
}

func (s *store) saveSnapshot(ctx context.Context, file string) error {
	_, err := s.etcdctl(ctx, s.urls[:1], "snapshot", "save", file)
	return err
}

// restoreSnapshot restores the data directory of every member from a snapshot. REQUIRES: all members are stopped.
func (s *store) restoreSnapshot(ctx context.Context, file string) error {
	for i, m := range s.members {
		if err := os.RemoveAll(m.data); err != nil {
			return err
		}
		if err := os.Mkdir(m.data, 0o700); err != nil {
			return err
		}
		binary := m.binary
		args := []string{
			"snapshot", "restore", file, "--name=" + memberName(i), "--data-dir=" + dataDir(m.data),
			"--initial-cluster=" + initialCluster(0, len(s.members)), "--initial-advertise-peer-urls=" + memberURL(peerPort, i),
		}
		if s.name != storePebbledash {
			binary = s.binaries["etcdutl"]
			args = append(args, "--bump-revision=1000000000", "--mark-compacted")
		}
		if _, err := tool(ctx, binary, args...); err != nil {
			return err
		}
	}
	return nil
}
