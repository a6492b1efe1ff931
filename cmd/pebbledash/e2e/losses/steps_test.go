package losses

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/pebbledash/pebbledash/pkg/testing/etcdclient"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// A storedCopy is one moment of a store, as a snapshot and as a backup.
type storedCopy struct {
	snapshot        string
	repositoryFlags []string
	values          [2]string
}

func (w *world) run(program string, args ...string) {
	w.t.Helper()
	out, err := exec.CommandContext(w.ctx, program, args...).CombinedOutput()
	require.NoError(w.t, err, "%v: %s", args, out)
}

func (w *world) takeCopy() {
	t := w.t
	dir := t.TempDir()
	key := filepath.Join(dir, "key")
	c := storedCopy{
		snapshot: filepath.Join(dir, "snapshot"), values: w.values,
		repositoryFlags: []string{"--repository=" + filepath.Join(dir, "backups"), "--encryption-key-file=" + key},
	}
	w.await(func(ctx context.Context) error {
		stream, err := w.client.Snapshot(ctx)
		if err != nil {
			return err
		}
		content, err := io.ReadAll(stream)
		return errors.Join(err, stream.Close(), os.WriteFile(c.snapshot, content, 0o600))
	})
	w.run(w.program, "backup", "keygen", key)
	w.run(w.program, append([]string{"backup", "create", "--endpoints=" + w.members[0].Endpoint()}, c.repositoryFlags...)...)
	w.copies = append(w.copies, c)
}

// newMembers returns one member or three, which have no data and do not run.
func (w *world) newMembers() (members server.Cluster) {
	for i := range 1 + 2*w.rng.IntN(2) {
		members = append(members, w.newMember(server.Config{
			Binary: w.program, Name: server.MemberName(i), ClientURL: w.urls[2*i], PeerURL: w.urls[2*i+1],
		}))
	}
	members.SetInitialCluster()
	return members
}

func (w *world) newMember(cfg server.Config) *server.Server {
	cfg.DataDir = filepath.Join(w.t.TempDir(), "data")
	m, err := server.New(cfg)
	require.NoError(w.t, err)
	w.t.Cleanup(func() { server.End(w.t, m) })
	return m
}

// replaceMembers kills the store, and starts another. The client keeps trying, and so reaches it at the first moment.
func (w *world) replaceMembers(members server.Cluster) {
	require.NoError(w.t, w.members.Kill())
	w.members = members
	w.client.SetEndpoints(members.Endpoints()...)
	require.NoError(w.t, members.Start(w.ctx))
}

// A restoreCommand returns the command that restores a copy, without the flags that describe the member.
type restoreCommand func(w *world, c storedCopy) []string

func bySnapshot(w *world, c storedCopy) []string {
	return []string{w.program, "snapshot", "restore", c.snapshot}
}

func byBackup(w *world, c storedCopy) []string {
	return append([]string{w.program, "backup", "restore", "latest"}, c.repositoryFlags...)
}

// byEtcdutl makes a directory for etcd, which the member converts.
func byEtcdutl(w *world, c storedCopy) []string {
	return []string{server.Peer(w.t, "etcdutl").Path, "snapshot", "restore", c.snapshot}
}

func (w *world) restore(command restoreCommand) bool {
	w.write(lostWrites)
	c := w.copies[w.rng.IntN(len(w.copies))]
	members := w.newMembers()
	for _, m := range members {
		args := append(command(w, c), "--data-dir="+m.DataDir(), "--name="+m.Name(),
			"--initial-advertise-peer-urls="+m.PeerURL(), "--initial-cluster="+m.Config().InitialCluster)
		w.run(args[0], args[1:]...)
	}
	w.values = c.values
	w.replaceMembers(members)
	return true
}

func (w *world) promote() bool {
	t := w.t
	script := filepath.Join(t.TempDir(), "mirror")
	text := fmt.Sprintf("#!/bin/sh\nexec '%s' mirror \"$@\"\n", w.program)
	w.run("sh", "-c", `printf %s "$1" >"$0" && chmod +x "$0"`, script, text) // A file that this process writes may be busy.
	urls, err := server.FreeURLs(2)
	require.NoError(t, err)
	mirror := w.newMember(server.Config{Binary: script, Args: []string{
		"--from=" + strings.Join(w.members.Endpoints(), ","), "--listen-metrics-urls=" + urls[0], "--listen-operators-urls=" + urls[1],
	}})
	require.NoError(t, mirror.Restart(w.ctx))
	w.write(1)
	w.awaitLastWriteAt(mirror)
	kept := w.values
	require.NoError(t, mirror.Kill())

	w.write(lostWrites)
	require.NoError(t, w.members.Kill())
	require.NoError(t, mirror.Restart(w.ctx))
	w.run(w.program, "mirror", "promote", "--yes", "--endpoints="+mirror.Endpoint())
	w.members = server.Cluster{mirror}
	w.client.SetEndpoints(mirror.Endpoint())
	w.values = kept
	return true
}

func (w *world) awaitLastWriteAt(m *server.Server) {
	own := etcdclient.New(w.t, clientv3.Config{}, m.Endpoint())
	defer own.Close()
	w.await(func(ctx context.Context) error {
		_, err := own.Get(ctx, keys[0], clientv3.WithRev(w.revisions[len(w.revisions)-1]))
		return err
	})
}

// salvage salvages files that lack the last writes, as those with a damaged log do.
func (w *world) salvage() bool {
	t := w.t
	m := w.members[0]
	if len(w.members) > 1 || m.Config().Binary != w.program {
		return false
	}
	older := filepath.Join(t.TempDir(), "older")
	require.NoError(t, m.Kill())
	w.run("cp", "-a", m.DataDir(), older)
	kept := w.values
	require.NoError(t, m.Restart(w.ctx))

	w.write(lostWrites)
	require.NoError(t, m.Kill())
	require.NoError(t, errors.Join(os.RemoveAll(m.DataDir()), os.Rename(older, m.DataDir())))
	w.run(w.program, "salvage", "--in-place", m.DataDir())
	w.values = kept
	w.replaceMembers(w.members)
	return true
}

// force goes on with a member that has missed the last writes.
func (w *world) force() bool {
	if len(w.members) == 1 {
		return false
	}
	survivor := w.members[w.rng.IntN(len(w.members))]
	own := etcdclient.New(w.t, clientv3.Config{}, survivor.Endpoint())
	w.await(func(ctx context.Context) error {
		_, err := own.Get(ctx, "/", clientv3.WithPrefix()) // The survivor has all groups' writes afterwards.
		return err
	})
	kept := w.values
	_, err := survivor.Stop()
	require.NoError(w.t, errors.Join(err, own.Close()))

	w.write(lostWrites)
	w.values = kept
	survivor.AddArgs("--force-new-cluster")
	w.replaceMembers(server.Cluster{survivor})
	return true
}
