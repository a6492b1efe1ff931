package backupclient

import (
	"bytes"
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
	head.After.Revision, head.To.Revision = revision, revision+1
	w, err := backup.NewChangesWriter(&set, head, &backup.State{}, nil)
	if err == nil {
		err = w.Finish()
	}
	return []*backuppb.ChangesResponse{{Source: &backuppb.Head{}}, {Chunk: set.Bytes()}}, err
}

// serve runs a gRPC service until the test ends, and returns its endpoint.
func serve(t *testing.T, desc *grpc.ServiceDesc, service any) string {
	t.Helper()
	listener, err := ports.Listen()
	require.NoError(t, err)
	server := grpc.NewServer()
	server.RegisterService(desc, service)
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
