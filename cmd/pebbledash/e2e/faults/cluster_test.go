//go:build linux

package faults

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/testing/etcdclient"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

const (
	clientPort = "2379"
	peerPort   = "2380"

	// retryPause is the wait before a step is tried again.
	retryPause = 200 * time.Millisecond

	// notLearner is the suffix of the error that a promotion returns if the member is already a voter. Match it only
	// as a suffix: the error for a learner that has not caught up contains the same words.
	notLearner = "can only promote a learner member"
)

// memberArgs are the flags of every member. Watchers get frequent progress notifications. The election timeouts are
// the defaults.
var memberArgs = []string{
	"--watch-progress-notify-interval=200ms",
	"--heartbeat-interval=100", "--election-timeout=1000",
	"--initial-cluster-token=faults",
}

// member holds a server and its network namespace, address and optional disk. A replacement server reuses the struct.
type member struct {
	node int // from 1
	name string
	disk *disk            // nil if the member has no disk of its own
	lib  *clientv3.Client // connected only to this member

	srv *server.Server
	// up is set if the member should be running.
	up atomic.Bool
	// full is set if the disk was full at any time in this run of the process. A full disk may make the process exit.
	full atomic.Bool
	// leaving is set while the member is being removed or is outside the cluster. Such a member must not be started.
	leaving    atomic.Bool
	logScanner *logScanner
	// generation counts the members that have held this position in the cluster, including the current one.
	generation int
}

// cluster is a set of members on a private network.
type cluster struct {
	*network
	clk     clock.Clock
	program string
	target  server.Target
	args    []string
	folder  string
	logs    string
	members []*member // members[i] is node i+1
	disks   bool
}

// newCluster starts a cluster, and stops it when the test ends. size is the number of members.
func newCluster(ctx context.Context, t *testing.T, program *server.Binary, size int, disks, shortLogs bool, args ...string) *cluster {
	t.Helper()
	c := &cluster{
		network: newNetwork(t, size), clk: clock.Real{}, program: program.Path, target: program.Target,
		folder: t.TempDir(), logs: t.ArtifactDir(), disks: disks,
		args: slices.Concat(memberArgs, server.LogArgs(program.Target, shortLogs), args),
	}
	t.Cleanup(func() {
		if err := c.close(); err != nil {
			t.Error(err)
		}
	})
	for i := range size {
		m := &member{node: i + 1, logScanner: newLogScanner()}
		c.members = append(c.members, m)
		if err := c.prepare(m); err != nil {
			t.Fatal(err)
		}
	}
	err := server.Each(c.members, func(m *member) error { return c.launch(ctx, m, c.initialCluster(), "new") })
	if err != nil {
		t.Fatal(err)
	}
	return c
}

// wrapper returns the path of the script that runs the program in a member's namespace.
func (c *cluster) wrapper(m *member) string {
	return filepath.Join(c.folder, fmt.Sprintf("m%d.sh", m.node))
}

// prepare writes a member's files. It must be called before the test starts any process.
func (c *cluster) prepare(m *member) error {
	script := fmt.Sprintf("#!/bin/sh\nexec nsenter --net=/run/netns/%s -- %s \"$@\"\n", c.namespace(m.node), c.program)
	// No process may be forked during this write. The child would briefly hold the script open for writing, and
	// executing the script would then fail.
	err := os.WriteFile(c.wrapper(m), []byte(script), 0o700)
	if err != nil {
		return err
	}
	if c.disks {
		if m.disk, err = newDisk(c.scratch(), fmt.Sprint(m.node)); err != nil {
			return err
		}
	}
	m.lib, err = dial(c.clientURL(m))
	return err
}

func (c *cluster) clientURL(m *member) string {
	return "http://" + c.address(m.node) + ":" + clientPort
}

func (c *cluster) peerURL(m *member) string { return "http://" + c.address(m.node) + ":" + peerPort }

// endpoints returns the client URLs of all members.
func (c *cluster) endpoints() []string {
	var all []string
	for _, m := range c.members {
		all = append(all, c.clientURL(m))
	}
	return all
}

// initialCluster returns the value of --initial-cluster for the cluster's initial members.
func (c *cluster) initialCluster() string {
	var all []string
	for _, m := range c.members {
		all = append(all, fmt.Sprintf("m%d=%s", m.node, c.peerURL(m)))
	}
	return strings.Join(all, ",")
}

// launch starts a new member on an empty folder, and returns when it serves.
func (c *cluster) launch(ctx context.Context, m *member, initial, state string) error {
	if err := c.configure(m, initial, state); err != nil {
		return err
	}
	return c.ensureRunning(ctx, m)
}

// configure sets up a new member without starting it. The new member reuses m's network namespace, address and
// disk.
func (c *cluster) configure(m *member, initial, state string) (err error) {
	m.name = m.nextName()
	m.generation++
	folder := c.folder
	if m.disk != nil {
		folder = m.disk.folder
	}
	m.srv, err = server.New(server.Config{
		Binary: c.wrapper(m), Name: m.name, DataDir: filepath.Join(folder, m.name),
		LogPath:   filepath.Join(c.logs, m.name+".log"),
		ClientURL: c.clientURL(m), PeerURL: c.peerURL(m), InitialCluster: initial,
		Args:   append(c.argsOf(m), "--initial-cluster-state="+state),
		Env:    []string{"PEBBLEDASH_WRONG_CLOCK=" + clocks[(m.node-1)%len(clocks)]},
		OnLine: m.logScanner.onLogLine,
	})
	m.up.Store(false)
	m.leaving.Store(false)
	return err
}

// nextName returns the name for the next member that takes m's position in the cluster.
func (m *member) nextName() string {
	if m.generation == 0 {
		return fmt.Sprintf("m%d", m.node)
	}
	return fmt.Sprintf("m%d.%d", m.node, m.generation+1)
}

// argsOf returns a member's flags. Every second member runs without a watch cache, and so reads everything from
// its disk.
func (c *cluster) argsOf(m *member) []string {
	if c.target == server.Pebbledash && m.node%2 == 0 {
		return append(slices.Clone(c.args), "--watch-cache=false")
	}
	return slices.Clone(c.args)
}

// kill sends SIGKILL to the members concurrently.
func (c *cluster) kill(members ...*member) error {
	return server.Each(members, func(m *member) error {
		m.up.Store(false)
		return m.srv.Kill()
	})
}

// restart starts members that were killed or have exited, and returns when they serve.
func (c *cluster) restart(ctx context.Context, members ...*member) error {
	return server.Each(members, func(m *member) error {
		m.up.Store(true)
		m.full.Store(m.disk != nil && m.disk.isFull())
		m.logScanner.recordStart()
		err := m.srv.Restart(ctx)
		if ctx.Err() != nil {
			m.up.Store(false) // Restart has given up waiting, and killed the process.
		}
		return err
	})
}

// ensureRunning starts a member unless it is running. If the member has exited by itself, ensureRunning returns an
// error. The exception is a member whose disk was full: that exit is expected, so ensureRunning restarts the member.
func (c *cluster) ensureRunning(ctx context.Context, m *member) error {
	switch {
	case m.leaving.Load():
		return nil
	case !m.up.Load(), !m.srv.IsRunning() && m.full.Load():
		return c.restart(ctx, m)
	case !m.srv.IsRunning():
		return fmt.Errorf("%s exited unexpectedly; end of its log:\n%s", m.name, m.srv.LogTail())
	default:
		return nil
	}
}

// pause sends SIGSTOP to a member. resume sends SIGCONT.
func (c *cluster) pause(m *member) error  { return m.srv.Signal(syscall.SIGSTOP) }
func (c *cluster) resume(m *member) error { return m.srv.Signal(syscall.SIGCONT) }

// status returns a member's Status response.
func (c *cluster) status(ctx context.Context, m *member) (*pb.StatusResponse, error) {
	return adminOf(m).Status(ctx, 0)
}

func adminOf(members ...*member) (admin etcdclient.Admin) {
	for _, m := range members {
		admin = append(admin, m.lib.ActiveConnection())
	}
	return admin
}

// leader waits until there is a leader, and returns it.
func (c *cluster) leader(ctx context.Context) (*member, error) {
	ctx, cancel := context.WithTimeout(ctx, waitTimeout)
	defer cancel()
	i, _, err := adminOf(c.members...).Leader(ctx)
	if err != nil {
		return nil, err
	}
	return c.members[i], nil
}

// others returns all members except the given ones.
func (c *cluster) others(some ...*member) []*member {
	return slices.DeleteFunc(slices.Clone(c.members), func(m *member) bool { return slices.Contains(some, m) })
}

// replace removes old, adds a learner in its place, and promotes the learner. It calls onRemoved after the removal.
func (c *cluster) replace(ctx context.Context, old *member, onRemoved func()) error {
	ctx, cancel := context.WithTimeout(ctx, waitTimeout)
	defer cancel()
	admin := adminOf(c.others(old)[0])
	if err := admin.Remove(ctx, c.peerURL(old)); err != nil {
		return fmt.Errorf("remove %s: %w", old.name, err)
	}
	onRemoved()
	if err := errors.Join(c.kill(old), os.RemoveAll(old.srv.DataDir())); err != nil {
		return err
	}
	if err := admin.Add(ctx, c.peerURL(old), true); err != nil {
		return fmt.Errorf("add %s: %w", old.name, err)
	}
	id, err := c.join(ctx, old, admin)
	if err != nil {
		return err
	}
	return admin.Promote(ctx, id)
}

// join starts a member that has been added, and returns its ID.
func (c *cluster) join(ctx context.Context, m *member, admin etcdclient.Admin) (uint64, error) {
	id, initial, err := admin.Find(ctx, m.nextName(), c.peerURL(m))
	if err != nil {
		return 0, err
	}
	return id, c.launch(ctx, m, initial, "existing")
}

// readMember retries read until it succeeds or waitTimeout expires. On a busy machine even a running member might not
// answer within requestTimeout.
func readMember[R any](ctx context.Context, c *cluster, m *member, read func(context.Context, *member) (R, error)) (R, error) {
	ctx, cancel := context.WithTimeout(ctx, waitTimeout)
	defer cancel()
	var result R
	err := c.retry(ctx, func(ctx context.Context) (err error) {
		result, err = read(ctx, m)
		return err
	})
	return result, err
}

// retry calls fn until it succeeds, with a timeout for each attempt.
func (c *cluster) retry(ctx context.Context, fn func(context.Context) error) error {
	return etcdclient.Retry(ctx, func(ctx context.Context) error {
		// If the leader fails, a membership change may be lost and never answered.
		ctx, cancel := context.WithTimeout(ctx, requestTimeout)
		defer cancel()
		return fn(ctx)
	})
}

// close thaws and unthrottles the disks, kills the members, and closes their clients.
func (c *cluster) close() error {
	var errs []error
	for _, m := range c.members {
		if m.disk != nil {
			_ = m.disk.thaw() // This fails if the disk is not frozen.
			if canThrottle() {
				errs = append(errs, m.disk.throttle(0))
			}
		}
		if m.srv != nil {
			errs = append(errs, m.srv.Kill())
		}
		if m.lib != nil {
			errs = append(errs, m.lib.Close())
		}
	}
	return errors.Join(errs...)
}

// logTails returns the last lines of each member's log, to help explain a failure.
func (c *cluster) logTails() string {
	var b strings.Builder
	for _, m := range c.members {
		if m.srv != nil {
			fmt.Fprintf(&b, "end of the log of %s:\n%s", m.name, m.srv.LogTail())
		}
	}
	return b.String()
}
