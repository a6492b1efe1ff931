package refusals

import (
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/pebbledash/pebbledash/pkg/testing/ports"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// testTimeout bounds every request and every wait.
const testTimeout = time.Minute

// A program is etcd or Pebbledash, running with the flags of a draw.
type program struct {
	isEtcd bool
	draw   *draw
	folder string
	// addresses has a TCP address for each socket.
	addresses []string
	// tokens maps users to their tokens. It is nil until users are enabled.
	tokens map[string]string
}

func (p *program) address(l listener) (network, address string) {
	if l.role == group && p.isEtcd {
		l = p.draw.listeners[0]
	}
	if l.isUnix() {
		return "unix", filepath.Join(p.folder, strconv.Itoa(l.socket))
	}
	return "tcp", p.addresses[l.socket]
}

func (p *program) dial(ctx context.Context, l listener) (net.Conn, error) {
	network, address := p.address(l)
	return new(net.Dialer).DialContext(ctx, network, address)
}

// urls returns the value of the flag for a role.
func (p *program) urls(r role) string {
	var all []string
	for _, l := range p.draw.listeners {
		if _, address := p.address(l); l.role == r {
			all = append(all, l.scheme+"://"+address)
		}
	}
	return strings.Join(all, ",")
}

// start starts a program, and returns an error if it refuses to.
func start(t *testing.T, binary string, isEtcd bool, d *draw) (*program, error) {
	t.Helper()
	addresses, err := ports.Free(numSockets)
	require.NoError(t, err)
	p := &program{isEtcd: isEtcd, draw: d, folder: t.TempDir(), addresses: addresses}
	s, err := server.Start(t.Context(), p.config(t, binary))
	if err != nil {
		return nil, err
	}
	t.Cleanup(func() { require.NoError(t, s.Kill()) })
	// etcd may open its metrics listener after it has become ready.
	require.Eventually(t, func() bool {
		conn, err := p.dial(t.Context(), d.listeners[2])
		return err == nil && conn.Close() == nil
	}, testTimeout, 10*time.Millisecond)
	return p, nil
}

func (p *program) config(t *testing.T, binary string) server.Config {
	t.Helper()
	cfg := server.Config{Binary: binary, DataDir: filepath.Join(p.folder, "data"), ClientURL: p.urls(clients), PeerURL: p.urls(peers)}
	own := map[string]any{"bcrypt-cost": 4, "heartbeat-interval": 20, "election-timeout": 100, string(metrics): p.urls(metrics)}
	if urls := p.urls(onlyWeb); urls != "" {
		own[string(onlyWeb)] = urls
	}
	if !p.isEtcd {
		own[string(group)] = "events=" + p.urls(group)
	}
	if urls := p.urls(dropped); urls != "" {
		own[string(clients)] = cfg.ClientURL
		cfg.ClientURL = urls
	}
	if !p.draw.usesFile {
		cfg.Args, cfg.Env = p.draw.arguments()
		for flag, value := range own {
			cfg.Args = append(cfg.Args, fmt.Sprintf("--%s=%v", flag, value))
		}
		return cfg
	}
	own["data-dir"] = cfg.DataDir
	own[string(clients)] = cfg.ClientURL
	own["advertise-client-urls"] = cfg.ClientURL
	own[string(peers)] = cfg.PeerURL
	own["initial-advertise-peer-urls"] = cfg.PeerURL
	if p.isEtcd {
		own["initial-cluster"] = "default=" + cfg.PeerURL
	}
	path := filepath.Join(p.folder, "config")
	require.NoError(t, os.WriteFile(path, p.draw.file(t, own), 0o600))
	cfg.Args = []string{"--config-file=" + path}
	return cfg
}

// enableUsers adds root, alice who may read the key, and bob who has no rights. The cell must be an admitted one.
func (p *program) enableUsers(t *testing.T, through cell) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	conn := p.connect(t, through)
	defer conn.Close()
	auth := pb.NewAuthClient(conn)
	must := func(_ any, err error) { require.NoError(t, err) }
	users := []string{"root", "alice", "bob"}
	for _, name := range users {
		must(auth.UserAdd(ctx, &pb.AuthUserAddRequest{Name: name, Password: name}))
		must(auth.RoleAdd(ctx, &pb.AuthRoleAddRequest{Name: name}))
		must(auth.UserGrantRole(ctx, &pb.AuthUserGrantRoleRequest{User: name, Role: name}))
	}
	must(auth.RoleGrantPermission(ctx, &pb.AuthRoleGrantPermissionRequest{Name: "alice", Perm: &authpb.Permission{Key: []byte(key)}}))
	must(auth.AuthEnable(ctx, &pb.AuthEnableRequest{}))
	p.tokens = map[string]string{}
	for _, name := range users {
		login, err := auth.Authenticate(ctx, &pb.AuthenticateRequest{Name: name, Password: name})
		require.NoError(t, err)
		p.tokens[name] = login.Token
	}
}
