//go:build linux

package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/pebbledash/pebbledash/benchmarks/process"
	"github.com/pebbledash/pebbledash/pkg/testing/server/subprocess"
)

// backupEvery selects the keys that are rewritten between two backups: every 101st. The stride is prime, so that the
// writes reach all resources and namespaces.
const backupEvery = 101

// followEvery selects the keys that are rewritten during "backup follow": every 11th.
const followEvery = 11

// The columns of the backup table. Each step of the benchmark is a row.
var (
	tookSeconds      = &metric{"took s"}
	serverCPUSeconds = &metric{"server CPU s"}
	commandCPU       = &metric{"command CPU s"}
	commandMiB       = &metric{"command MiB"}
	writtenMiB       = &metric{"written MiB"}

	backupColumns = []*metric{tookSeconds, serverCPUSeconds, beforeMiB, aboveMiB, commandCPU, commandMiB, writtenMiB}
)

// backupSheet describes the table of backup results.
func backupSheet(p *plan) sheet {
	return sheet{"backup", "backups of " + p.describeFill(), "what", backupColumns}
}

// backupRun holds the state of one server's run in the benchmark mode "backup".
type backupRun struct {
	*turn
	server process.Cluster
	kv     pb.KVClient
	// out is the directory for all files that the commands write.
	out string
}

// runBackups fills a server and measures snapshots in etcd's format. For Pebbledash it also
// measures backups into a directory, and "backup follow".
func runBackups(ctx context.Context, t *turn) (err error) {
	server, stop, err := t.start(ctx, "--quota-backend-bytes=-1") // no quota
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, stop(), os.RemoveAll(t.dir)) }()
	conn, err := process.Dial(server[0].Address)
	if err != nil {
		return err
	}
	defer conn.Close()
	r := backupRun{turn: t, server: server, kv: pb.NewKVClient(conn), out: filepath.Join(t.dir, "out")}
	if err := t.fillStore(ctx, server, 1); err != nil {
		return err
	}
	if err := r.measureSnapshots(ctx); err != nil || process.IsEtcd(t.peer().binary) {
		return err
	}
	if err := r.backups(ctx); err != nil {
		return err
	}
	return r.measureFollow(ctx)
}

// measureSnapshots measures "etcdctl snapshot save", and then a restore with etcdutl or pebbledash.
func (r backupRun) measureSnapshots(ctx context.Context) error {
	i := slices.IndexFunc(r.peers, func(p peer) bool { return process.IsEtcd(p.binary) })
	if i < 0 {
		return nil
	}
	// Look for etcdctl and etcdutl next to the etcd binary.
	dir, name := filepath.Split(r.peers[i].binary)
	etcdctl := dir + strings.Replace(name, "etcd", "etcdctl", 1)
	restorer := r.peer().binary
	if process.IsEtcd(restorer) {
		restorer = dir + strings.Replace(name, "etcd", "etcdutl", 1)
	}
	file := filepath.Join(r.out, "snapshot.db")
	err := os.MkdirAll(r.out, 0o700)
	if err == nil {
		err = r.command("snapshot save", exec.CommandContext(ctx, etcdctl, "--endpoints="+r.server[0].Address, "snapshot", "save", file))
	}
	if err == nil {
		err = r.command("snapshot restore", exec.CommandContext(ctx, restorer, "snapshot", "restore", file, "--data-dir="+filepath.Join(r.out, "data")))
	}
	return errors.Join(err, os.RemoveAll(r.out))
}

// backup returns a command that runs "pebbledash backup" with args.
func (r backupRun) backup(ctx context.Context, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, r.peer().binary, slices.Concat([]string{"backup"}, args, []string{"--repository=" + filepath.Join(r.out, "repository")})...)
	cmd.Env = append(process.Environ(), "ETCDCTL_ENDPOINTS="+r.server[0].Address, "PEBBLEDASH_ALLOW_UNENCRYPTED=true")
	return cmd
}

func (r backupRun) revision(ctx context.Context) (int64, error) {
	answer, err := r.kv.Range(ctx, &pb.RangeRequest{Key: []byte("none")})
	return answer.GetHeader().GetRevision(), err
}

func (r backupRun) backups(ctx context.Context) error {
	if err := r.command("full backup", r.backup(ctx, "create")); err != nil {
		return err
	}
	if err := r.fillStore(ctx, r.server, backupEvery); err != nil {
		return err
	}
	// Compact, as kube-apiserver would between two backups.
	err := compactAll(ctx, r.kv)
	if err == nil {
		err = r.command("increment of 1%", r.backup(ctx, "create", "--quick"))
	}
	data := filepath.Join(r.out, "data")
	if err == nil {
		err = r.command("restore of both", r.backup(ctx, "restore", "latest", "--data-dir="+data))
	}
	return errors.Join(err, os.RemoveAll(data))
}

// measureFollow measures the same writes twice: with and without "backup follow" running.
func (r backupRun) measureFollow(ctx context.Context) error {
	write := func() error { return r.fillStore(ctx, r.server, followEvery) }
	follower := r.backup(ctx, "follow", "--rehearse-every=0")
	err := r.addRow("writes of 9%, followed", follower, func() (err error) {
		exited, err := subprocess.Launch(follower)
		if err != nil {
			return err
		}
		defer func() {
			err = errors.Join(err, follower.Process.Signal(syscall.SIGTERM))
			<-exited
		}()
		if err := write(); err != nil {
			return err
		}
		return r.awaitFollower(ctx)
	})
	if err != nil {
		return err
	}
	return r.addRow("writes of 9%, alone", nil, write)
}

// awaitFollower waits until "backup follow" has stored the server's current revision in the repository.
func (r backupRun) awaitFollower(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, storeSettleTimeout)
	defer cancel()
	revision, err := r.revision(ctx)
	for out := []byte(nil); err == nil && !bytes.HasSuffix(out, fmt.Appendf(nil, ", %d\n", revision)); {
		time.Sleep(250 * time.Millisecond)
		out, err = r.backup(ctx, "list", "--coverage", "-w", "simple").Output()
	}
	return err
}

// command runs cmd, and adds its measurements to the table as a row with the given name.
func (r backupRun) command(name string, cmd *exec.Cmd) error {
	return r.addRow(name, cmd, func() error {
		if out, err := cmd.CombinedOutput(); err != nil {
			return fmt.Errorf("command %v failed: %w; output: %s", cmd.Args, err, out)
		}
		return nil
	})
}

// addRow measures fn and adds the result to the table. If cmd is not nil, fn must run cmd to completion.
func (r backupRun) addRow(name string, cmd *exec.Cmd, fn func() error) error {
	before, err := bytesIn(r.out)
	if err != nil {
		return err
	}
	c, err := measureFromIdle(r.server, fn)
	if err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	after, err := bytesIn(r.out)
	row := sample{
		tookSeconds: c.took.Seconds(), serverCPUSeconds: c.cpu.Seconds(), beforeMiB: mib(c.startRSS), aboveMiB: mib(c.peakRSS - c.startRSS),
		commandCPU: 0, commandMiB: 0, writtenMiB: mib(after - before),
	}
	// Include the command's own resource usage.
	if cmd != nil {
		row[commandCPU] = (cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()).Seconds()
		row[commandMiB] = mib(cmd.ProcessState.SysUsage().(*syscall.Rusage).Maxrss << 10)
	}
	r.add(backupSheet(r.plan), name, row)
	return err
}

// bytesIn returns the size of a directory, which need not exist.
func bytesIn(dir string) (n int64, err error) {
	err = filepath.Walk(dir, func(_ string, info os.FileInfo, err error) error {
		if errors.Is(err, os.ErrNotExist) {
			return nil
		}
		if err == nil && !info.IsDir() {
			n += info.Size()
		}
		return err
	})
	return n, err
}
