package migrate

import (
	"context"
	"errors"
	"log/slog"
	"math"
	"net"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/test/bufconn"

	"github.com/pebbledash/pebbledash/gateway/migrationpb"
	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/testing/ports"
	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/member"
)

func openTestMirror(t *testing.T, dir string, urls ...string) *Mirror {
	t.Helper()
	s, err := OpenMirror(t.Context(), MirrorConfig{
		From: Endpoint{URLs: urls}, DataDir: dir, SnapshotRate: 2 * paceBytes, Clock: clock.Real{}, Logger: slog.New(slog.DiscardHandler),
	})
	require.NoError(t, err)
	t.Cleanup(func() { _ = s.Close() })
	return s
}

// The replay of a snapshot is paced, and the next download waits.
func TestSnapshotsArePaced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := openTestMirror(t, t.TempDir())
		c := s.cfg.Clock
		began := c.Now()
		end, err := s.session.beginDownload(t.Context(), c)
		require.NoError(t, err)
		replay := pacer{cfg: s.config(""), rate: s.session.replayRate, checkedAt: began}
		for range 8 * 4 {
			require.NoError(t, replay.add(t.Context(), paceBytes/4, 0))
		}
		end()
		require.Equal(t, 4*time.Second, c.Since(began))

		end, err = s.session.beginDownload(t.Context(), c)
		require.NoError(t, err)
		end()
		require.Equal(t, (1+downloadPauseFactor)*4*time.Second, c.Since(began))
	})
}

func TestMirrorLeavesRoom(t *testing.T) {
	room := pacer{cfg: openTestMirror(t, t.TempDir()).config("")}
	require.NoError(t, room.add(t.Context(), paceBytes, 0))
	require.ErrorContains(t, room.add(t.Context(), paceBytes, math.MaxInt64/2), "free on the disk")
}

func TestShorterLogIsNotedAtOnce(t *testing.T) {
	dir := t.TempDir()
	s := openTestMirror(t, dir)
	s.session.marks.RaftIndex = 100
	s.notePosition()
	s.session.marks.RaftIndex = 7
	s.sawSettings(t.Context(), nil, settings{})
	require.NoError(t, s.Close())
	require.Equal(t, uint64(7), openTestMirror(t, dir).session.marks.RaftIndex)
}

func TestErrorsMakeMirrorWaitLonger(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := openTestMirror(t, t.TempDir(), "http://source:2379")
		destination := grpc.NewServer()
		migrationpb.RegisterMigrationServer(destination, runningMigration{})
		pipe := bufconn.Listen(1 << 16)
		go func() { _ = destination.Serve(pipe) }()
		defer destination.Stop()
		s.to = Endpoint{URLs: []string{"http://mirror"}, dial: pipe.DialContext}

		began := s.cfg.Clock.Now()
		var mu sync.Mutex
		var seconds []float64
		s.cfg.From.dial = func(context.Context) (net.Conn, error) {
			mu.Lock()
			defer mu.Unlock()
			seconds = append(seconds, s.cfg.Clock.Since(began).Seconds())
			return nil, errors.New("closed")
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		require.NoError(t, s.followSource(ctx))
		mu.Lock()
		defer mu.Unlock()
		require.Equal(t, []float64{0, 1, 3, 7, 15, 31, 47}, slices.Compact(seconds))
		require.Len(t, s.logged, 1)
		require.Equal(t, "etcd at http://source:2379 has not answered since "+FormatTime(began)+" (closed)", s.Summary().Problem)
	})
}

// A power cut at any step of the move leaves the member's files in a marked directory, and the next start completes the move.
func TestSetAsideSurvivesCrashes(t *testing.T) {
	const from = "/data"
	const to = "/data/earlier/1"
	var crashes []*engine.MemFS
	mem := engine.NewCrashableMem()
	write := func(files engine.FS, dir, name string) error {
		path := filepath.Join(dir, name)
		return engine.ReplaceFile(files, path, path+".tmp", nil)
	}
	has := func(files engine.FS, path ...string) bool {
		_, err := files.Stat(filepath.Join(path...))
		return err == nil
	}
	require.NoError(t, mem.MkdirAll(filepath.Join(from, member.FolderName), 0o700))
	require.NoError(t, write(mem, filepath.Join(from, member.FolderName), "state"))
	require.NoError(t, errors.Join(engine.SyncDir(mem, from), engine.SyncDir(mem, "/")))
	crash := func() { crashes = append(crashes, mem.CrashClone(engine.CrashCloneCfg{})) }
	require.NoError(t, moveCopy(syncSpy{mem, crash}, from, to, func() error { return write(mem, to, notesName) }))
	crash()
	require.Greater(t, len(crashes), 3)
	require.False(t, has(crashes[len(crashes)-1], from, member.FolderName), "the move is not durable")
	for i, files := range crashes {
		if !has(files, from, member.FolderName) {
			require.True(t, has(files, to, notesName) && has(files, to, member.FolderName, "state"), "crash %d", i)
			require.NoError(t, moveCopy(files, from, to, func() error { return write(files, to, notesName) }))
			require.True(t, has(files, to, member.FolderName, "state"), "crash %d", i)
		}
	}
}

// syncSpy calls before each time that a directory is opened for a sync.
type syncSpy struct {
	engine.FS
	before func()
}

func (s syncSpy) OpenDir(name string) (engine.File, error) {
	s.before()
	return s.FS.OpenDir(name)
}

// The next start sets the copy aside, and marks it.
func TestEndCopy(t *testing.T) {
	dir := t.TempDir()
	s := openTestMirror(t, dir, "http://source:2379")
	require.NoError(t, os.MkdirAll(filepath.Join(dir, member.FolderName, "history"), 0o700))
	require.NoError(t, s.endCopy("first", "restored"))
	require.NoError(t, s.Close())

	s = openTestMirror(t, dir, "http://source:2379")
	to := s.dir.earlierPath("first")
	require.Equal(t, []string{to}, s.dir.earlierCopies())
	require.DirExists(t, filepath.Join(to, member.FolderName, "history"))
	require.NoDirExists(t, filepath.Join(dir, member.FolderName))
	require.Empty(t, s.dir.notes().MoveTo)
	info, err := ReadDirInfo(to)
	require.NoError(t, err)
	require.True(t, info.IsEarlier)

	require.NoError(t, writeNotes(to, mirrorNotes{IsEarlier: true, IsPromoted: true}))
	require.Empty(t, s.dir.earlierCopies(), "nobody may be told to delete a store")
	require.Equal(t, []string{to + " was promoted, and is a store of its own; purge there"}, s.UnpurgedCopies())
}

func TestDamageEndsFewCopies(t *testing.T) {
	dir := t.TempDir()
	for copies := range maxDailyCopies + 1 {
		s := openTestMirror(t, dir, "http://source:2379")
		require.Equal(t, copies < maxDailyCopies, s.ReplaceDamagedCopy(errors.New("wrong checksum")))
		require.NoError(t, s.Close())
	}
}

func TestMayReplace(t *testing.T) {
	require.True(t, mayReplace("https://10.0.0.2:2379", "https://127.0.0.1:2379"))
	require.True(t, mayReplace("http://localhost:2379", "http://127.0.0.1:12379"))
	require.False(t, mayReplace("http://10.0.0.2:2379", "https://10.0.0.1:2379"))
	require.False(t, mayReplace("https://localhost:2379", "https://10.0.0.1:2379"))
	require.False(t, mayReplace("unix://etcd.sock", "http://10.0.0.1:2379"))
}

// Only a refused connection shows that no server runs.
func TestDescribeDoubt(t *testing.T) {
	balancer, err := ports.Listen()
	require.NoError(t, err)
	url := "https://" + balancer.Addr().String()
	require.Contains(t, describeDoubt(t.Context(), url), "proxy")
	require.NoError(t, balancer.Close())
	require.Empty(t, describeDoubt(t.Context(), url))
}
