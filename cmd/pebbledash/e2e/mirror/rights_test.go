package mirror

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/pebbledash/pebbledash/pkg/testing/etcdclient"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// readAs logs in, and reads a key at a revision, or at the current one for 0.
func readAs(ctx context.Context, conn *grpc.ClientConn, user, password, key string, revision int64) error {
	login, err := pb.NewAuthClient(conn).Authenticate(ctx, &pb.AuthenticateRequest{Name: user, Password: password})
	if err == nil {
		ctx = metadata.AppendToOutgoingContext(ctx, rpctypes.TokenFieldNameGRPC, login.Token)
		_, err = pb.NewKVClient(conn).Range(ctx, &pb.RangeRequest{Key: []byte(key), Revision: revision})
	}
	return err
}

// awaitAccess waits until the user reads the secret, or else until the copy refuses that with one of the texts.
func awaitAccess(t *testing.T, conn *grpc.ClientConn, user, password string, refusals ...string) {
	t.Helper()
	await(t, fmt.Sprintf("the access of %s:%s to be %q", user, password, refusals), func(ctx context.Context) error {
		err := readAs(ctx, conn, user, password, secretKey, 0)
		if len(refusals) == 0 {
			return err
		}
		for _, text := range refusals {
			if err != nil && strings.Contains(err.Error(), text) {
				return nil
			}
		}
		return errors.Join(errors.New("the user is not refused so"), err)
	})
}

// The refusals of a copy.
const (
	wrongPassword = "authentication failed"
	unconfirmed   = "may have changed at the source"
	outdated      = "admits nobody"
)

// addReader adds a user who may read the secret.
func (s *source) addReader(name string) {
	c := s.client
	s.do(func(ctx context.Context) error { return errorOf(c.UserAdd(ctx, name, password)) })
	s.do(func(ctx context.Context) error { return errorOf(c.RoleAdd(ctx, name)) })
	s.do(func(ctx context.Context) error { return errorOf(c.UserGrantRole(ctx, name, name)) })
	s.do(func(ctx context.Context) error {
		return errorOf(c.RoleGrantPermission(ctx, name, secretKey, "", clientv3.PermissionType(clientv3.PermRead)))
	})
}

// setRootPassword changes the password with which the test's client logs in, too.
func (s *source) setRootPassword(changed string) {
	s.do(func(ctx context.Context) error { return errorOf(s.client.UserChangePassword(ctx, "root", changed)) })
	s.rootPassword = changed
	s.connect()
}

// changeRights checks that a right does not reach back, and that it ends without a snapshot.
func (p *play) changeRights() {
	s := p.source
	conn := p.mirror.client.ActiveConnection()
	leaver := fmt.Sprint("leaver-", p.rng.Uint32())
	stayer := fmt.Sprint("stayer-", p.rng.Uint32())
	former := s.put(secretKey, configMap("private", "of the former owner"))
	s.put(secretKey, configMap("private", p.value()))
	s.addReader(leaver)
	s.addReader(stayer)
	awaitAccess(p.t, conn, leaver, password)
	awaitAccess(p.t, conn, stayer, password)
	p.awaitKeys()
	require.ErrorContains(p.t, readAs(p.t.Context(), conn, leaver, password, secretKey, former), "compacted", "a right reaches back")

	incoming := filepath.Join(p.mirror.dir, "incoming")
	require.NoError(p.t, os.Rename(incoming, incoming+"-away"))
	s.do(func(ctx context.Context) error { return errorOf(s.client.UserDelete(ctx, leaver)) })
	s.do(func(ctx context.Context) error { return errorOf(s.client.UserChangePassword(ctx, stayer, "changed")) })
	awaitAccess(p.t, conn, leaver, password, wrongPassword)
	awaitAccess(p.t, conn, stayer, password, unconfirmed)
	require.NoError(p.t, os.Rename(incoming+"-away", incoming))
	awaitAccess(p.t, conn, stayer, "changed")
	awaitAccess(p.t, conn, stayer, password, wrongPassword)
}

// changeOwnPassword changes the password with which the mirror logs in, and later changes it back.
func (p *play) changeOwnPassword() {
	conn := p.mirror.client.ActiveConnection()
	p.awaitKeys()
	p.source.setRootPassword("changed")
	awaitAccess(p.t, conn, "root", password, outdated)
	p.mirror.kill()
	p.source.cut(false)
	p.mirror.start()
	awaitAccess(p.t, conn, "root", password, outdated)
	require.Contains(p.t, p.mirror.run("mirror", "status"), "nobody is admitted")
	p.source.heal()
	p.source.setRootPassword(password)
	awaitAccess(p.t, conn, "root", password)
}

// restoreUsers restores the source with the same keys. It then has other users at the same auth revision.
//
// REQUIRES: nothing has changed since the last snapshot.
func (p *play) restoreUsers() {
	s := p.source
	addUser := func() {
		name := fmt.Sprint("user-", p.rng.Uint32())
		s.do(func(ctx context.Context) error { return errorOf(s.client.UserAdd(ctx, name, password)) })
	}
	addUser()
	p.settle()
	s.cut(false)
	s.kill(s.members...)
	s.replaceData(p.snapshots[len(p.snapshots)-1], s.token)
	addUser()
	s.heal()
	p.settle()
}

// A migration's destination has the users before any key, and follows them.
func TestMigrationGuardsKeys(t *testing.T) {
	begin(t)
	s := startSource(t, sourceConfig{hasAuth: true})
	s.addReader("tenant")
	s.put(secretKey, configMap("private", secretText))
	to := server.RunCluster(t, server.Config{Binary: target.Path}, 3)
	conn := etcdclient.Connect(t, nil, to[2].Endpoint())[0]
	flags := []string{"--from=" + s.links[s.members[0]].url, "--to=" + to[0].Endpoint(), "--work-dir=" + t.TempDir()}
	migrate := func(user string, more ...string) <-chan struct{} {
		args := append([]string{"migrate", "--from-user=root:" + user}, append(more, flags...)...)
		return server.RunProgram(t, exec.Command(target.Path, args...), filepath.Join(t.TempDir(), "migrate.log"))
	}
	exited := migrate(password)
	await(t, "a stranger to be refused", func(ctx context.Context) error {
		r, err := pb.NewKVClient(conn).Range(ctx, &pb.RangeRequest{Key: []byte(secretKey)})
		require.Empty(t, r.GetKvs())
		if errors.Is(err, rpctypes.ErrGRPCUserEmpty) {
			return nil
		}
		return errors.Join(errors.New("it is not"), err)
	})
	awaitAccess(t, conn, "tenant", password)
	require.ErrorIs(t, readAs(t.Context(), conn, "tenant", password, "other", 0), rpctypes.ErrGRPCPermissionDenied)
	s.do(func(ctx context.Context) error { return errorOf(s.client.UserDelete(ctx, "tenant")) })
	awaitAccess(t, conn, "tenant", password, wrongPassword)

	s.setRootPassword("changed")
	<-exited
	awaitAccess(t, conn, "root", password, outdated)
	out, err := try(t, target.Path, append([]string{"migrate", "--from-user=root:changed"}, flags...)...)
	require.Error(t, err)
	require.Contains(t, out, "--to-user")
	exited = migrate("changed", "--to-user=root:"+password)
	awaitAccess(t, conn, "root", "changed")
	awaitAccess(t, conn, "root", password, wrongPassword)
	s.put(secretKey, "last")
	require.NotContains(t, run(t, target.Path, append([]string{"migrate", "finish", "--from-user=root:changed"}, flags...)...), "warning")
	<-exited
	c := etcdclient.New(t, clientv3.Config{Username: "root", Password: "changed"}, to[1].Endpoint())
	require.NoError(t, checkSameContents(t.Context(), s.client, c))
}

// A migration that only a certificate admits at the source must not lock itself out of a destination without TLS.
func TestMigrationDoesNotLockItselfOut(t *testing.T) {
	begin(t)
	s := startSource(t, sourceConfig{hasTLS: true, hasAuth: true})
	s.put(secretKey, secretText)
	to := server.Run(t, server.Config{Binary: target.Path})
	out, err := try(t, target.Path, append(s.fromFlags(s.members...), "migrate", "--to="+to.Endpoint(), "--work-dir="+t.TempDir())...)
	require.Error(t, err)
	require.Contains(t, out, "--to-user")
	keys, err := readKeys(t.Context(), etcdclient.New(t, clientv3.Config{}, to.Endpoint()), 0)
	require.NoError(t, err)
	require.Empty(t, keys)
}

// A mirror that admits nobody can still be promoted when its source dies.
func TestPromotionWithOutdatedUsers(t *testing.T) {
	begin(t)
	s := startSource(t, sourceConfig{hasAuth: true})
	m := startMirror(s)
	m.logIn()
	m.awaitInStep(s)
	conn := etcdclient.Connect(t, nil, m.clientURL)[0]
	s.setRootPassword("changed")
	awaitAccess(t, conn, "root", password, outdated)
	_, err := m.try("mirror", "promote", "--yes", "--source-lost")
	require.ErrorContains(t, err, "still answers", "the old password must not open the keys by a promotion")
	s.kill(s.members...)
	require.Contains(t, m.run("mirror", "promote", "--yes", "--source-lost"), "last changes of users or passwords")
	awaitAccess(t, conn, "root", password)
}

// A copy keeps the dates that a Pebbledash has given its grants.
func TestCopiesDatesOfGrants(t *testing.T) {
	begin(t)
	s := startSource(t, sourceConfig{isPebbledash: true, hasAuth: true})
	former := s.put(secretKey, "of the former owner")
	s.put(secretKey, "new")
	s.addReader("tenant")
	m := startMirror(s)
	m.logIn()
	m.awaitInStep(s)
	conn := etcdclient.Connect(t, nil, m.clientURL)[0]
	awaitAccess(t, conn, "tenant", password)
	require.ErrorContains(t, readAs(t.Context(), conn, "tenant", password, secretKey, former), "compacted")
}

// The store that has replaced the source has no say in who reads the copy.
func TestStoppedMirrorKeepsItsUsers(t *testing.T) {
	begin(t)
	s := startSource(t, sourceConfig{hasAuth: true})
	s.put("kept", "1")
	m := startMirror(s)
	m.logIn()
	m.awaitInStep(s)
	s.kill(s.members...)
	s.replaceData("", s.token)
	m.awaitState(stopped)
	s.put("other", "1")
	s.put("other", "2")
	s.setRootPassword("another")
	m.stop()
	m.start()
	m.awaitMetric("pebbledash_mirror_failures_total", func(n float64) bool { return n > 0 })
	require.NoError(t, readAs(t.Context(), etcdclient.Connect(t, nil, m.clientURL)[0], "root", password, "kept", 0))
}

// Without --client-cert-auth, etcd demands a certificate and a password.
func TestCertificateIsNoLoginUnlessAtSource(t *testing.T) {
	begin(t)
	s := startSource(t, sourceConfig{hasTLS: true, hasAuth: true})
	s.put(secretKey, secretText)
	s.kill(s.members...)
	s.members[0].AddArgs("--client-cert-auth=false")
	s.start(s.members...)
	require.ErrorIs(t, errorOf(s.client.Get(t.Context(), secretKey)), rpctypes.ErrUserEmpty)
	m := startMirror(s, "--from-user=root:"+password)
	awaitAccess(t, m.client.ActiveConnection(), "root", password)
	require.ErrorIs(t, errorOf(m.client.Get(t.Context(), secretKey)), rpctypes.ErrUserEmpty)
}

// The keys of a source that demands certificates go to no destination that other machines can read without one.
func TestMigrationRefusesOpenDestination(t *testing.T) {
	begin(t)
	s := startSource(t, sourceConfig{hasTLS: true})
	// A plain URL is refused by its name, and is not dialed.
	to := server.Run(t, server.Config{Binary: target.Path, Args: []string{"--advertise-client-urls=http://member.invalid:2379"}})
	args := append(s.fromFlags(s.members...), "migrate", "--to="+to.Endpoint(), "--work-dir="+t.TempDir())
	require.Contains(t, checkExits(t, args...), "--allow-open-destination")
	s.put(secretKey, secretText)
	server.RunProgram(t, exec.Command(target.Path, append(args, "--allow-open-destination")...), filepath.Join(t.TempDir(), "migrate.log"))
	c := etcdclient.New(t, clientv3.Config{}, to.Endpoint())
	await(t, "the keys", func(ctx context.Context) error { return checkSameContents(ctx, s.client, c) })
}
