package backupclient

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"

	"github.com/pebbledash/pebbledash/gateway/backuppb"
	"github.com/pebbledash/pebbledash/gateway/dial"
	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/testing/ports"
	"github.com/pebbledash/pebbledash/storage/backup"
	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/route"
)

// fakeMember serves a backup of one empty file, and change sets that advance by one revision.
type fakeMember struct {
	backuppb.UnimplementedBackupServer
	head *backuppb.Head
}

func (m fakeMember) Create(stream backuppb.Backup_CreateServer) error {
	sum := sha256.Sum256(nil)
	files := &backuppb.Files{Files: []*backuppb.File{{Name: "empty", Sha256: sum[:]}}}
	for _, msg := range []*backuppb.CreateResponse{
		{What: &backuppb.CreateResponse_Head{Head: m.head}}, {What: &backuppb.CreateResponse_Files{Files: files}},
	} {
		if err := stream.Send(msg); err != nil {
			return err
		}
	}
	_, err := stream.Recv()
	return err
}

func (fakeMember) Changes(r *backuppb.ChangesRequest, stream backuppb.Backup_ChangesServer) error {
	responses, err := changesAfter(r.After.Revision)
	for _, msg := range responses {
		if err == nil {
			err = stream.Send(msg)
		}
	}
	return err
}

// changesAfter returns the responses of a member that is one revision ahead.
func changesAfter(revision int64) ([]*backuppb.ChangesResponse, error) {
	var set bytes.Buffer
	head := backup.ChangesHead{Time: clock.Real{}.Now()}
	head.After.Revision = revision
	head.To.Revision = revision + 1
	w, err := backup.NewChangesWriter(&set, head, &backup.State{}, nil)
	if err == nil {
		err = w.Finish()
	}
	return []*backuppb.ChangesResponse{{Source: &backuppb.Head{}}, {Chunk: set.Bytes()}}, err
}

// serve runs a gRPC service until the test ends, and returns its endpoint.
func serve(t *testing.T, desc *grpc.ServiceDesc, service any) string {
	t.Helper()
	server := grpc.NewServer()
	server.RegisterService(desc, service)
	return listen(t, server)
}

// listen runs a gRPC server until the test ends, and returns its endpoint.
func listen(t *testing.T, server *grpc.Server) string {
	t.Helper()
	listener, err := ports.Listen()
	require.NoError(t, err)
	go func() { _ = server.Serve(listener) }()
	t.Cleanup(server.Stop)
	return listener.Addr().String()
}

// followerOf returns a Follower whose repository is in memory.
func followerOf(t *testing.T, endpoint string) *Follower {
	t.Helper()
	return NewFollower(FollowConfig{
		Dial: func() (dial.Config, error) {
			return dial.Config{Endpoints: []string{endpoint}, DialTimeout: time.Minute}, nil
		},
		Repository: backup.Config{Dir: "repository", FS: engine.NewMem()}, Interval: time.Hour,
		Clock: clock.Real{}, Registerer: prometheus.NewRegistry(),
		Logger: slog.New(slog.NewTextHandler(t.Output(), nil)),
	})
}

// A backup from a member without a quorum may lack acknowledged writes. After such a backup, "backup follow" must not
// report that it has caught up.
func TestUnconfirmedBackup(t *testing.T) {
	routes, err := route.Parse(route.DefaultResourceGroups, "/registry")
	require.NoError(t, err)
	for _, unconfirmed := range []bool{false, true} {
		f := followerOf(t, serve(t, &backuppb.Backup_ServiceDesc, fakeMember{head: &backuppb.Head{
			Revision: 1, Mark: &backuppb.Mark{Revision: 1}, Routes: routes.String(), Files: 1,
			Unconfirmed: unconfirmed,
		}}))
		require.NoError(t, f.backUp(t.Context(), clock.Real{}.Now()))
		require.Equal(t, !unconfirmed, f.HasCaughtUp())
	}
}

// If a restore of the latest state would read a damaged last segment, a starting Follower must log the segment's name,
// and take a backup at once.
func TestResumeAfterDamagedSegment(t *testing.T) {
	// The backup is at revision 2 and second 0.
	type segment struct {
		after, to, second int64
		damaged           bool
	}
	for name, tc := range map[string]struct {
		segments    []segment
		needsBackup bool
	}{
		"intact":                    {[]segment{{2, 6, 1, false}, {6, 6, 2, false}}, false},
		"with changes":              {[]segment{{2, 6, 1, true}}, true},
		"idle":                      {[]segment{{2, 6, 1, false}, {6, 6, 2, true}}, true},
		"two segments":              {[]segment{{2, 6, 1, true}, {6, 6, 2, true}}, true},
		"idle after the backup":     {[]segment{{2, 2, 1, true}}, true},
		"idle at the backup's time": {[]segment{{2, 2, 0, true}}, true},
		"idle before the backup":    {[]segment{{2, 2, -1, true}}, false},
	} {
		t.Run(name, func(t *testing.T) {
			var log strings.Builder
			now := time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)
			f := followerOf(t, "")
			f.cfg.Clock = clock.NewManual(now)
			f.cfg.Repository.Clock = clock.NewManual(now)
			f.cfg.IncrementalEvery = time.Hour
			f.cfg.Logger = slog.New(slog.NewTextHandler(&log, nil))
			r, err := backup.OpenOrCreate(t.Context(), f.cfg.Repository)
			require.NoError(t, err)
			line := addBackup(t, r, 2, now).Line
			var damaged []string
			for _, s := range tc.segments {
				head := backup.ChangesHead{Time: now.Add(time.Duration(s.second) * time.Second)}
				head.After.Revision = s.after
				head.To.Revision = s.to
				var set bytes.Buffer
				w, err := backup.NewChangesWriter(&set, head, &backup.State{}, nil)
				require.NoError(t, err)
				require.NoError(t, w.Finish())
				if s.damaged {
					set.Bytes()[set.Len()-1] ^= 1
					damaged = append(damaged, fmt.Sprintf("changes/%s/%019d-%d-%d", line, s.to, head.Time.UnixMilli(), s.after))
				}
				_, err = r.AddSegment(t.Context(), line, head, &set)
				require.NoError(t, err)
			}

			due, err := f.resume(t.Context(), r)
			require.NoError(t, err)
			require.Equal(t, tc.needsBackup, due == 0)
			require.Equal(t, tc.needsBackup, !f.restorable)
			for _, file := range damaged {
				require.Equal(t, tc.needsBackup, strings.Contains(log.String(), file), log.String())
			}
		})
	}
}

// hookedClock is a manual clock that calls onTimer after it starts a timer.
type hookedClock struct {
	*clock.Manual
	onTimer func(time.Duration)
}

func (c hookedClock) NewTimer(d time.Duration) clock.Timer {
	defer c.onTimer(d)
	return c.Manual.NewTimer(d)
}

// If another process is taking a backup, a Follower tries to prune until its own next backup is due or needed. It counts
// a failure only if it gives up.
func TestPruneOfLockedRepository(t *testing.T) {
	for name, tc := range map[string]struct {
		// unlockAt and needBackupAt are the numbers of the pauses in which these events happen.
		unlockAt, needBackupAt    int
		pauses, failures, backups int
	}{
		"the other backup ends": {unlockAt: 2, pauses: 2, failures: 0, backups: 1},
		"the lock stays":        {pauses: 4, failures: 1, backups: 2},
		"a backup is needed":    {needBackupAt: 2, pauses: 2, failures: 1, backups: 2},
	} {
		t.Run(name, func(t *testing.T) {
			f := followerOf(t, "")
			manual := clock.NewManual(time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC))
			f.cfg.Interval = 2 * time.Second
			f.cfg.Retention = backup.Retention{Last: 1}
			r, err := backup.OpenOrCreate(t.Context(), backup.Config{Dir: t.TempDir()})
			require.NoError(t, err)
			addBackup(t, r, 1, manual.Now())
			addBackup(t, r, 2, manual.Now())
			lock, err := r.Lock(t.Context(), backup.ToCreate)
			require.NoError(t, err)
			defer func() { require.NoError(t, lock.Close()) }()
			pauses := 0
			f.cfg.Clock = hookedClock{manual, func(d time.Duration) {
				switch pauses++; pauses {
				case tc.needBackupAt:
					f.backupNeeded <- struct{}{}
					return
				case tc.unlockAt:
					require.NoError(t, lock.Close())
				}
				manual.Advance(d)
			}}

			f.prune(t.Context(), r, time.Minute)
			require.InDelta(t, tc.failures, testutil.ToFloat64(f.metrics.failures.WithLabelValues(taskPrune)), 0)
			require.Equal(t, tc.pauses, pauses)
			require.Equal(t, tc.needBackupAt > 0, len(f.backupNeeded) > 0, "the request for a backup must stay")
			ids, err := r.IDs(t.Context())
			require.NoError(t, err)
			require.Len(t, ids, tc.backups)
		})
	}
}

// After a rehearsal has found damage, a Follower keeps the older backups until a rehearsal succeeds.
func TestNoPruneAfterFailedRehearsal(t *testing.T) {
	f := followerOf(t, "")
	f.cfg.Retention = backup.Retention{Last: 1}
	f.damagedAt = f.startedAt
	r, err := backup.OpenOrCreate(t.Context(), f.cfg.Repository)
	require.NoError(t, err)
	addBackup(t, r, 1, f.startedAt)
	addBackup(t, r, 2, f.startedAt)
	for _, want := range []int{2, 1} {
		f.prune(t.Context(), r, time.Minute)
		ids, err := r.IDs(t.Context())
		require.NoError(t, err)
		require.Len(t, ids, want)
		f.rehearsedAt = f.damagedAt.Add(time.Hour)
	}
}

// A restarted Follower does not know that its last rehearsal has failed.
func TestNoPruneBeforeFirstRehearsal(t *testing.T) {
	f := followerOf(t, "")
	f.cfg.Retention = backup.Retention{Last: 1}
	f.cfg.RehearseEvery = time.Hour
	f.restorable = true
	r, err := backup.OpenOrCreate(t.Context(), f.cfg.Repository)
	require.NoError(t, err)
	addBackup(t, r, 1, f.startedAt)
	addBackup(t, r, 2, f.startedAt)
	for _, want := range []int{2, 1} {
		f.prune(t.Context(), r, 0)
		ids, err := r.IDs(t.Context())
		require.NoError(t, err)
		require.Len(t, ids, want)
		f.hasVerdict = true
	}
}

// addBackup adds a full backup of one empty file.
func addBackup(t *testing.T, r *backup.Repository, revision int64, at time.Time) *backup.Manifest {
	t.Helper()
	to, err := r.Create(t.Context())
	require.NoError(t, err)
	require.NoError(t, to.Write(t.Context(), backup.File{Name: "empty", SHA: sha256.Sum256(nil)}, strings.NewReader("")))
	m := &backup.Manifest{
		Line: backup.LineName(""), Revision: revision, Mark: backup.Mark{Revision: revision}, MemberTime: at,
		Routes: route.CoreOnly().String(),
	}
	require.NoError(t, to.Finish(t.Context(), m))
	require.NoError(t, to.Close())
	return m
}
