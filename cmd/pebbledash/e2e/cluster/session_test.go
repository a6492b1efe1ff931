package cluster

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

const (
	// maxMembers is the maximum number of members that a script may use, including removed ones.
	maxMembers = 9
	// testTimeout is the timeout of every wait in a script.
	testTimeout  = 30 * time.Second
	pollInterval = 20 * time.Millisecond
)

// session is the cluster that a script runs against.
type session struct {
	t       *testing.T // the test of the command that is running
	clk     clock.Clock
	binary  *server.Binary
	ctl     string
	folder  string
	flags   []string
	members []*member // m1 first; includes members that are not running
	certs   *authority
	// initialCluster is the latest member list, in the format of --initial-cluster.
	initialCluster []string
	// seen holds the IDs that learnIDs has assigned to members.
	seen map[uint64]bool
	// filled lists the keys that the last `fill` command wrote.
	filled []string
	// lastLeader and lastFollower are the leader and a follower, as of the last `leader` command.
	lastLeader, lastFollower *member
}

// member is a member's name and addresses, and its process once started.
type member struct {
	name                string
	client, peer, spare string
	id                  uint64 // 0 until learnIDs finds it
	srv                 *server.Server
}

func newSession(t *testing.T, binary *server.Binary, ctl string) *session {
	t.Helper()
	s := &session{t: t, clk: clock.Real{}, binary: binary, ctl: ctl, folder: t.TempDir(), seen: map[uint64]bool{}}
	urls, err := server.FreeURLs(3 * maxMembers)
	require.NoError(t, err)
	for i := range maxMembers {
		s.members = append(s.members, &member{
			name: server.MemberName(i), client: urls[3*i], peer: urls[3*i+1], spare: urls[3*i+2],
		})
	}
	t.Cleanup(func() {
		for _, m := range s.members {
			server.End(t, m.srv)
		}
	})
	return s
}

// memberByName returns the member with the given name, or with the role "leader" or "follower".
func (s *session) memberByName(name string) *member {
	s.t.Helper()
	switch name {
	case "leader":
		return s.lastLeader
	case "follower":
		return s.lastFollower
	}
	i := slices.IndexFunc(s.members, func(m *member) bool { return m.name == name })
	require.GreaterOrEqual(s.t, i, 0, "there is no member %s", name)
	return s.members[i]
}

func (m *member) running() bool { return m.srv.IsRunning() }

func (s *session) running() []*member {
	return slices.DeleteFunc(slices.Clone(s.members), func(m *member) bool { return !m.running() })
}

// joinNames joins the members' names with commas.
func joinNames(members []*member) string {
	var all []string
	for _, m := range members {
		all = append(all, m.name)
	}
	return strings.Join(all, ", ")
}

// each calls fn concurrently for the named members. It returns one line per member: "<name> <result>".
func (s *session) each(names []string, result string, fn func(*member) error) string {
	s.t.Helper()
	var out strings.Builder
	var members []*member
	for _, name := range names {
		members = append(members, s.memberByName(name))
		fmt.Fprintf(&out, "%s %s\n", name, result)
	}
	require.NoError(s.t, server.Each(members, fn))
	return out.String()
}

// launch starts a member and waits until it serves.
func (s *session) launch(ctx context.Context, m *member, initial, state string, flags ...string) error {
	args := append([]string{"--initial-cluster-state=" + state, "--initial-cluster-token=" + filepath.Base(s.folder)}, s.flags...)
	if s.certs != nil {
		args = append(args, s.certs.flags()...)
	}
	srv, err := server.Start(ctx, server.Config{
		Binary: s.binary.Path, Name: m.name, DataDir: filepath.Join(s.folder, m.name),
		LogPath: s.logOf(m), ClientURL: m.client, PeerURL: m.peer, InitialCluster: initial,
		Args: append(args, flags...),
		Env:  []string{"ETCD_AUTO_REPAIR=false"}, // As in etcd, the operator replaces a member.
	})
	if err != nil {
		return err
	}
	m.srv = srv
	return nil
}

func (s *session) logOf(m *member) string { return filepath.Join(s.folder, m.name+".log") }

// newCluster starts the first n members.
func (s *session) newCluster(n int, tls bool, without string) string {
	s.t.Helper()
	if tls {
		s.certs = newAuthority(s.t, s.folder)
		for _, m := range s.members {
			m.peer = strings.Replace(m.peer, "http:", "https:", 1)
			m.spare = strings.Replace(m.spare, "http:", "https:", 1)
		}
	}
	var peers []string
	for _, m := range s.members[:n] {
		peers = append(peers, m.peer)
	}
	present := slices.DeleteFunc(slices.Clone(s.members[:n]), func(m *member) bool { return m.name == without })
	require.NoError(s.t, server.Each(present, func(m *member) error { return s.launch(s.t.Context(), m, server.InitialCluster(peers), "new") }))
	return joinNames(s.running()) + " serve\n"
}

// start starts the named members. If wantLog is not empty, start expects a failure instead: it starts only the
// first member, which must log wantLog and refuse to serve.
func (s *session) start(names []string, state string, flags []string, wantLog string) string {
	s.t.Helper()
	if len(s.running()) > 0 {
		s.initialCluster = nil
		for _, info := range s.memberLists()[0] {
			name := info.Name
			for _, m := range s.members {
				if slices.Contains(info.PeerURLs, m.peer) {
					name = m.name
				}
			}
			for _, u := range info.PeerURLs {
				s.initialCluster = append(s.initialCluster, name+"="+u)
			}
		}
	}
	initial := slices.Clone(s.initialCluster)
	for _, name := range names {
		if m := s.memberByName(name); !slices.Contains(initial, m.name+"="+m.peer) {
			initial = append(initial, m.name+"="+m.peer)
		}
	}
	if wantLog != "" {
		return s.startExpectingRefusal(s.memberByName(names[0]), strings.Join(initial, ","), state, flags, wantLog)
	}
	return s.each(names, "serves", func(m *member) error {
		return s.launch(s.t.Context(), m, strings.Join(initial, ","), state, flags...)
	})
}

// startExpectingRefusal starts a member that must refuse to serve, and returns its reason.
func (s *session) startExpectingRefusal(m *member, initial, state string, flags []string, wantLog string) string {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.t.Context(), testTimeout)
	defer cancel()
	old, err := os.ReadFile(s.logOf(m))
	if err != nil && !os.IsNotExist(err) {
		s.t.Fatal(err)
	}
	began := make(chan error, 1)
	go func() { began <- s.launch(ctx, m, initial, state, flags...) }()
	said := func() bool {
		log, err := os.ReadFile(s.logOf(m))
		return err == nil && bytes.Contains(log[len(old):], []byte(wantLog))
	}
	for {
		select {
		case err := <-began:
			require.Error(s.t, err, "%s serves clients, but must refuse to start", m.name)
			require.True(s.t, said(), "%s did not log %q: %v", m.name, wantLog, err)
			return fmt.Sprintf("%s does not serve: %s\n", m.name, wantLog)
		case <-s.clk.After(pollInterval):
			if said() {
				cancel()
			}
		}
	}
}

func (s *session) stop(m *member) error {
	_, err := m.srv.Stop()
	return err
}

func (s *session) wipe(m *member) error {
	if m.running() {
		return fmt.Errorf("cannot wipe %s: it is still running", m.name)
	}
	return os.RemoveAll(filepath.Join(s.folder, m.name))
}

func (s *session) swapPeerURL(m *member) error {
	m.peer, m.spare = m.spare, m.peer
	return nil
}

// awaitExit waits until a member exits by itself.
func (s *session) awaitExit(name string) string {
	s.t.Helper()
	m := s.memberByName(name)
	select {
	case <-m.srv.Exited():
	case <-s.clk.After(testTimeout):
		s.t.Fatalf("%s did not exit", name)
	}
	state, err := m.srv.Stop()
	require.NoError(s.t, err)
	return fmt.Sprintf("%s ends by itself: %v\n", name, state)
}

// withClient calls a member's API.
func (s *session) withClient(m *member, do func(context.Context, *clientv3.Client) error) error {
	c, err := clientv3.New(clientv3.Config{Endpoints: []string{m.client}, Logger: zap.NewNop()})
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(s.t.Context(), testTimeout)
	defer cancel()
	return errors.Join(do(ctx, c), c.Close())
}

// status returns a member's status.
func (s *session) status(m *member) (r *pb.StatusResponse, err error) {
	err = s.withClient(m, func(ctx context.Context, c *clientv3.Client) error {
		resp, err := c.Status(ctx, m.client)
		r = (*pb.StatusResponse)(resp)
		return err
	})
	return r, err
}

// memberLists asks every running member for its member list. It fails only if none answers: a member may be silent
// while it is being removed.
func (s *session) memberLists() (lists [][]*pb.Member) {
	s.t.Helper()
	var errs error
	for _, m := range s.running() {
		err := s.withClient(m, func(ctx context.Context, c *clientv3.Client) error {
			// Do not ask for a linearizable list, because there may be no quorum.
			r, err := pb.NewClusterClient(c.ActiveConnection()).MemberList(ctx, &pb.MemberListRequest{})
			if err == nil {
				lists = append(lists, r.Members)
			}
			return err
		})
		errs = errors.Join(errs, err)
	}
	require.NotEmpty(s.t, lists, "no member returned the member list: %v", errs)
	return lists
}

// learnIDs maps IDs to members. It asks all members, because some might not have applied the latest membership
// change.
func (s *session) learnIDs() {
	s.t.Helper()
	for _, info := range slices.Concat(s.memberLists()...) {
		for _, m := range s.members {
			if slices.Contains(info.PeerURLs, m.peer) && !s.seen[info.ID] {
				m.id = info.ID
				s.seen[info.ID] = true
			}
		}
	}
}

// awaitLeader waits until all running members report the same leader.
func (s *session) awaitLeader() string {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.t.Context(), testTimeout)
	defer cancel()
	for {
		leaders := map[uint64]bool{}
		voters := map[uint64]*member{}
		for _, m := range s.running() {
			r, err := s.status(m)
			if err != nil {
				leaders[0] = true
				continue
			}
			leaders[r.Leader] = true
			if !r.IsLearner {
				voters[r.Header.MemberId] = m
			}
		}
		for id := range leaders {
			if m := voters[id]; m != nil && len(leaders) == 1 {
				s.lastLeader = m
				s.lastFollower = nil
				for _, v := range s.members {
					if v != m && slices.Contains(slices.Collect(maps.Values(voters)), v) {
						s.lastFollower = v
						break
					}
				}
				return joinNames(s.running()) + " name the same leader\n"
			}
		}
		select {
		case <-s.clk.After(pollInterval):
		case <-ctx.Done():
			s.t.Fatalf("the members do not agree on a leader: they report %v", leaders)
		}
	}
}

// hashes compares the members' hashes at one revision.
func (s *session) hashes() string {
	s.t.Helper()
	var revision int64
	hash := func(m *member, at int64) (r *pb.HashKVResponse) {
		require.NoError(s.t, s.withClient(m, func(ctx context.Context, c *clientv3.Client) error {
			// A linearizable read makes the member catch up.
			all, err := c.Get(ctx, "\x00", clientv3.WithFromKey(), clientv3.WithCountOnly())
			if err != nil {
				return err
			}
			revision = max(revision, all.Header.Revision)
			resp, err := c.HashKV(ctx, m.client, at)
			r = (*pb.HashKVResponse)(resp)
			return err
		}))
		return r
	}
	var first *pb.HashKVResponse
	for _, m := range s.running() {
		if r, err := s.status(m); err == nil && r.IsLearner {
			continue
		}
		r := hash(m, revision)
		if first == nil {
			first = hash(m, revision)
		}
		if r.Hash != first.Hash || r.CompactRevision != first.CompactRevision {
			return fmt.Sprintf("%s differs: %v, not %v\n", m.name, r, first)
		}
	}
	return fmt.Sprintf("%s have the same hash at revision %d\n", joinNames(s.running()), revision)
}

// groupPrefixes are key prefixes, one for each default group.
var groupPrefixes = []string{"/registry/configmaps/", "/registry/events/", "/registry/leases/", "/registry/pods/"}

// put writes n keys to all groups, concurrently and through all running members.
func (s *session) put(n, size int) string {
	s.t.Helper()
	var endpoints []string
	for _, m := range s.running() {
		endpoints = append(endpoints, m.client)
	}
	c, err := clientv3.New(clientv3.Config{Endpoints: endpoints, Logger: zap.NewNop()})
	require.NoError(s.t, err)
	ctx, cancel := context.WithTimeout(s.t.Context(), 2*testTimeout)
	defer cancel()
	const workers = 16
	errs := make([]error, workers)
	var all sync.WaitGroup
	for w := range workers {
		all.Go(func() {
			for i := w; i < n && errs[w] == nil; i += workers {
				key := fmt.Sprintf("%s%06d", groupPrefixes[i%len(groupPrefixes)], i)
				_, errs[w] = c.Put(ctx, key, strings.Repeat("p", size))
			}
		})
	}
	all.Wait()
	require.NoError(s.t, errors.Join(errors.Join(errs...), c.Close()))
	return fmt.Sprintf("%d keys are put\n", n)
}

// fill puts keys until one is refused.
func (s *session) fill(key string, size int) string {
	s.t.Helper()
	var refusal error
	require.NoError(s.t, s.withClient(s.running()[0], func(ctx context.Context, c *clientv3.Client) error {
		for i := 0; refusal == nil; i++ {
			k := fmt.Sprintf("%sfilled-%06d", key, i)
			_, refusal = c.Put(ctx, k, strings.Repeat("f", size))
			if refusal == nil {
				s.filled = append(s.filled, k)
			}
		}
		return nil
	}))
	// Check that all acknowledged keys exist.
	require.NoError(s.t, s.withClient(s.running()[0], func(ctx context.Context, c *clientv3.Client) error {
		r, err := c.Get(ctx, key+"filled-", clientv3.WithPrefix(), clientv3.WithCountOnly())
		require.EqualValues(s.t, len(s.filled), r.Count)
		return err
	}))
	require.NotEmpty(s.t, s.filled, "the first put was refused: %v", refusal)
	return refusal.Error() + "\n"
}

// shrink frees the space that fill has used.
func (s *session) shrink() string {
	s.t.Helper()
	require.NoError(s.t, s.withClient(s.running()[0], func(ctx context.Context, c *clientv3.Client) error {
		var last int64
		for _, k := range s.filled {
			r, err := c.Delete(ctx, k)
			if err != nil {
				return err
			}
			require.EqualValues(s.t, 1, r.Deleted)
			last = r.Header.Revision
		}
		if _, err := c.Compact(ctx, last); err != nil {
			return err
		}
		for _, m := range s.running() {
			if _, err := c.Defragment(ctx, m.client); err != nil {
				return err
			}
		}
		return nil
	}))
	n := len(s.filled)
	s.filled = nil
	require.Positive(s.t, n)
	return "deleted, compacted and defragmented\n"
}
