//go:build linux

package crowds

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"github.com/pebbledash/pebbledash/benchmarks/rows"
	"github.com/pebbledash/pebbledash/pkg/testing/certs"
	"github.com/pebbledash/pebbledash/pkg/testing/cgroup"
	"github.com/pebbledash/pebbledash/pkg/testing/loopdisk"
	"github.com/pebbledash/pebbledash/pkg/testing/processors"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

const (
	// quotaFlag sets a quota that no crowd reaches.
	quotaFlag = "--quota-backend-bytes=68719476736"
	// operatorName is the client that prepares the cluster, compacts it, and checks its recovery.
	operatorName = "operator"
	// setupTimeout bounds the time from the members' start until the crowds arrive.
	setupTimeout = 5 * time.Minute
)

var errMemberExited = errors.New("a member has exited")

// A trial is one run of a draw.
type trial struct {
	draw    *draw
	program string

	// logs is the folder for the logs, the results and the certificates. It outlasts the trial.
	logs string
	// images is the folder for the disks.
	images   string
	throttle *loopdisk.Throttle
	members  []*member
	// conns holds the operator's connection to each member.
	conns []*grpc.ClientConn
	task  task
	// cleanups undo the steps of the trial, in the order of those steps.
	cleanups []func() error

	// began is the time at which the crowds were ready.
	began time.Time
	// idleShare is the share of the time in which the machine's processors were idle while the crowds ran.
	idleShare float64
	// crowdsCPU is the processor time of the crowds' processes.
	crowdsCPU time.Duration
	crowds    crowdsResult
	calls     []call
	// recovery is the time from the crowds' departure until all members served. It is 0 if they have not.
	recovery time.Duration

	// evidence describes the run, whether it has passed or not.
	evidence []string
}

// run runs the draw, and removes everything but the logs. It returns the assertions that have failed.
func (tr *trial) run(ctx context.Context) (findings []string) {
	defer func() {
		for _, cleanup := range slices.Backward(tr.cleanups) {
			if err := cleanup(); err != nil {
				findings = append(findings, fmt.Sprint("cannot clean up: ", err))
			}
		}
	}()
	err := tr.setUp(ctx)
	if err != nil {
		err = fmt.Errorf("cannot set the draw up: %w", err)
	} else {
		err = tr.observe(ctx)
	}
	switch {
	case ctx.Err() != nil:
		return []string{fmt.Sprint("interrupted: ", context.Cause(ctx))}
	case tr.began.IsZero():
		return []string{err.Error()}
	}
	return tr.judge(err)
}

func (tr *trial) onCleanup(cleanup func() error) { tr.cleanups = append(tr.cleanups, cleanup) }

func (tr *trial) setUp(ctx context.Context) (err error) {
	ctx, cancel := context.WithTimeout(ctx, setupTimeout)
	defer cancel()
	prefix := fmt.Sprintf("crowds-%d-", tr.draw.seed)
	if tr.logs, err = os.MkdirTemp(*logsFlag, prefix); err != nil {
		return err
	}
	if tr.images, err = os.MkdirTemp(*imagesFlag, prefix); err != nil {
		return err
	}
	tr.onCleanup(func() error { return os.RemoveAll(tr.images) })
	if tr.throttle, err = loopdisk.NewThrottle(prefix); err != nil {
		return err
	}
	tr.onCleanup(tr.throttle.Remove)
	tr.task = task{Seed: tr.draw.seed, Folder: tr.logs, Store: tr.draw.store}
	if err := tr.startMembers(ctx, prefix); err != nil {
		return err
	}
	if err := tr.connect(); err != nil {
		return err
	}
	if err := tr.fill(ctx); err != nil {
		return fmt.Errorf("cannot store the values that the crowds read: %w", err)
	}
	return tr.makeFirstMemberLead(ctx)
}

func (tr *trial) fill(ctx context.Context) error {
	if tr.draw.store.Scale > 0 {
		return rows.Fill(ctx, tr.conns[0], &tr.task.Store)
	}
	values := newNoise()
	for _, c := range tr.draw.crowds {
		first, err := c.store(ctx, pb.NewKVClient(tr.conns[0]), values)
		if err != nil {
			return err
		}
		tr.task.StoredFrom = append(tr.task.StoredFrom, first)
	}
	return nil
}

// issueCertificates writes the certificates of members and clients, and returns the members' flags for them.
func (tr *trial) issueCertificates() (flags []string, err error) {
	ca, err := certs.New(tr.logs, "crowds")
	if err != nil {
		return nil, err
	}
	names := []string{"member", operatorName, bystanderName}
	for i := range tr.draw.crowds {
		names = append(names, crowdName(i))
	}
	for _, name := range names {
		if err := ca.Issue(name, name, "127.0.0.1"); err != nil {
			return nil, err
		}
	}
	for _, prefix := range []string{"--", "--peer-"} {
		flags = append(flags, prefix+"cert-file="+ca.Path("member.crt"), prefix+"key-file="+ca.Path("member.key"),
			prefix+"trusted-ca-file="+ca.Path("ca.crt"), prefix+"client-cert-auth")
	}
	return flags, nil
}

// startMembers starts the cluster. The names of its control groups begin with prefix.
func (tr *trial) startMembers(ctx context.Context, prefix string) error {
	flags := append([]string{quotaFlag}, tr.draw.flags...)
	if tr.draw.isTLS {
		tlsFlags, err := tr.issueCertificates()
		if err != nil {
			return err
		}
		flags = append(flags, tlsFlags...)
	}
	var cluster server.Cluster
	for i := range tr.draw.members {
		m, err := tr.newMember(i, prefix, flags)
		if err != nil {
			return err
		}
		tr.members = append(tr.members, m)
		tr.task.Endpoints = append(tr.task.Endpoints, m.Endpoint())
		cluster = append(cluster, m.Server)
	}
	cluster.SetInitialCluster()
	// Lift the limits first, because a killed member still waits for its writes.
	tr.onCleanup(func() error { return errors.Join(tr.liftLimits(), cluster.Kill()) })
	if err := cluster.Start(ctx); err != nil {
		return err
	}
	return server.Each(tr.members, func(m *member) error {
		if err := m.checkConfined(tr.draw.memoryMiB); err != nil {
			return err
		}
		return tr.throttle.Attach(m.Pid())
	})
}

// newMember returns a member with its disks and its control group. It does not start it.
func (tr *trial) newMember(index int, prefix string, flags []string) (*member, error) {
	name := server.MemberName(index)
	urls, err := server.FreeURLs(4)
	if err != nil {
		return nil, err
	}
	m := &member{pagesURL: urls[2]}
	for i, plan := range tr.draw.members[index].all() {
		d, err := mountDisk(filepath.Join(tr.images, fmt.Sprint(name, "-", i)), plan, tr.throttle)
		if err != nil {
			return nil, err
		}
		tr.onCleanup(d.unmount)
		m.disks = append(m.disks, d)
	}
	if m.limit, err = cgroup.NewMemoryLimit(prefix+name+"-", int64(tr.draw.memoryMiB)<<20); err != nil {
		return nil, err
	}
	tr.onCleanup(m.limit.Remove)
	script := filepath.Join(tr.logs, name+".sh")
	if err := m.limit.WriteScript(script, tr.program); err != nil {
		return nil, err
	}
	scheme := either(tr.draw.isTLS, "https://", "http://")
	config := server.Config{
		Binary: script, Name: name, DataDir: filepath.Join(m.disks[0].folder, "data"), LogPath: filepath.Join(tr.logs, name+".log"),
		ClientURL: scheme + addressOf(urls[0]), PeerURL: scheme + addressOf(urls[1]),
		Args: append(slices.Clone(flags), "--listen-metrics-urls="+m.pagesURL),
	}
	if tr.draw.store.Scale > 0 {
		url := scheme + addressOf(urls[3])
		config.Args = append(config.Args, "--listen-operators-urls="+url, "--console")
		tr.task.OperatorsURLs = append(tr.task.OperatorsURLs, url)
	}
	if len(m.disks) > 1 {
		config.Args = append(config.Args, "--wal-dir="+filepath.Join(m.disks[1].folder, "log"))
	}
	m.Server, err = server.New(config)
	return m, err
}

func (tr *trial) connect() error {
	id, err := tr.task.identity(operatorName, operatorHost)
	if err != nil {
		return err
	}
	for _, endpoint := range tr.task.Endpoints {
		conn, err := id.connect(endpoint)
		if err != nil {
			return err
		}
		tr.onCleanup(conn.Close)
		tr.conns = append(tr.conns, conn)
	}
	return nil
}

// makeFirstMemberLead lets a draw decide whether a disk or a crowd is at the leader.
func (tr *trial) makeFirstMemberLead(ctx context.Context) error {
	return retry(ctx, func(ctx context.Context) error {
		status, err := pb.NewMaintenanceClient(tr.conns[0]).Status(ctx, &pb.StatusRequest{})
		if err != nil || status.Leader == status.Header.MemberId {
			return err
		}
		var refusals []string
		for _, conn := range tr.conns[1:] {
			_, err := pb.NewMaintenanceClient(conn).MoveLeader(ctx, &pb.MoveLeaderRequest{TargetID: status.Header.MemberId})
			refusals = append(refusals, outcomeOf(err))
		}
		return fmt.Errorf("the first member does not lead; requests to move the leader: %s", strings.Join(refusals, ", "))
	})
}

func (tr *trial) disks() (all []*disk) {
	for _, m := range tr.members {
		all = append(all, m.disks...)
	}
	return all
}

func (tr *trial) liftLimits() error {
	return server.Each(tr.disks(), func(d *disk) error { return d.limit(0) })
}

func (tr *trial) startChild(ctx context.Context, name string) (*child, error) {
	ctx, cancel := context.WithTimeout(ctx, setupTimeout)
	defer cancel()
	t := tr.task
	t.Name = name
	c, err := startChild(ctx, t)
	if err == nil {
		tr.onCleanup(c.Kill)
	}
	return c, err
}

// observe runs the overload and the recovery beside the bystander, and samples the members. It ends early if one exits.
func (tr *trial) observe(outer context.Context) error {
	bystander, err := tr.startChild(outer, bystanderName)
	if err != nil {
		return err
	}
	ctx, stop := context.WithCancelCause(outer)
	var samplers sync.WaitGroup
	defer samplers.Wait()
	defer stop(nil)
	for _, m := range tr.members {
		samplers.Go(func() { stop(m.sampleMemory(ctx)) })
		samplers.Go(func() { m.sampleMetrics(ctx) })
	}
	err = tr.overload(ctx)
	if err == nil && ctx.Err() == nil {
		err = tr.awaitRecovery(ctx)
	}
	if outer.Err() != nil {
		return err
	}
	return errors.Join(err, bystander.finish(&tr.calls))
}

// overload limits the disks, and runs the crowds for the length of the draw.
func (tr *trial) overload(ctx context.Context) error {
	if err := server.Each(tr.disks(), (*disk).slowDown); err != nil {
		return err
	}
	before, err := processors.ReadTimes()
	if err != nil {
		return err
	}
	var children []*child
	for _, name := range tr.draw.processNames() {
		c, err := tr.startChild(ctx, name)
		if err != nil {
			return err
		}
		children = append(children, c)
	}
	tr.began = wall.Now()
	if err := server.Each(tr.disks(), func(d *disk) error { return d.hang(ctx) }); err != nil {
		return err
	}
	sleep(ctx, tr.draw.length-wall.Since(tr.began))
	after, err := processors.ReadTimes()
	tr.idleShare = after.IdleShareSince(before)
	if err := errors.Join(err, tr.finishCrowds(children)); err != nil {
		return err
	}
	return server.Each(tr.disks(), (*disk).checkLimited)
}

// finishCrowds stops the processes of [draw.processNames], and joins their results.
func (tr *trial) finishCrowds(children []*child) error {
	for i, c := range children {
		var result crowdsResult
		if err := c.finish(&result); err != nil {
			return err
		}
		tr.crowdsCPU += c.Cmd.ProcessState.UserTime() + c.Cmd.ProcessState.SystemTime()
		if i == 0 {
			tr.crowds = result
		} else {
			tr.crowds.Crowds[i] = result.Crowds[i]
		}
	}
	return nil
}
