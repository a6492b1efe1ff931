package backupclient

import (
	"crypto/sha256"
	"log/slog"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"

	"github.com/pebbledash/pebbledash/gateway/backuppb"
	"github.com/pebbledash/pebbledash/gateway/dial"
	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/ports"
	"github.com/pebbledash/pebbledash/storage/backup"
	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/route"
)

// fakeMember serves a backup of one empty file.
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

// serve serves m until the test ends, and returns its endpoint.
func (m fakeMember) serve(t *testing.T) string {
	t.Helper()
	listener, err := ports.Listen()
	require.NoError(t, err)
	server := grpc.NewServer()
	backuppb.RegisterBackupServer(server, m)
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

// A backup from a member without a quorum may lack acknowledged writes. It must not make the follower ready.
func TestUnconfirmedBackup(t *testing.T) {
	routes, err := route.Parse(route.DefaultResourceGroups, "/registry")
	require.NoError(t, err)
	for _, unconfirmed := range []bool{false, true} {
		f := followerOf(t, fakeMember{head: &backuppb.Head{
			Revision: 1, Mark: &backuppb.Mark{Revision: 1}, Routes: routes.String(), Files: 1,
			Unconfirmed: unconfirmed,
		}}.serve(t))
		require.NoError(t, f.backUp(t.Context(), clock.Real{}.Now()))
		require.Equal(t, !unconfirmed, f.HasCaughtUp())
	}
}
