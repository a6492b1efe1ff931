package liveness

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"hash/fnv"
	"log/slog"
	"math/rand/v2"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/seeds"
	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/route"
)

var (
	rounds   = flag.Int("rounds", 0, "how often each case runs; 0 for a sample of the cases")
	showLogs = flag.Bool("logs", false, "print the members' logs")
)

// electionTimeout is the members' default.
const electionTimeout = time.Second

// These prefixes belong to different groups.
const (
	events = "/registry/events/"
	leases = "/registry/leases/"
	pods   = "/registry/pods/"
	core   = "/registry/configmaps/"
)

// nodes belongs to the group core too.
const nodes = "/registry/minions/"

var prefixes = []string{events, leases, pods, core}

// setup describes a cluster.
type setup struct {
	size   int
	spread bool
	// shortLogs makes a member that lags need a raft snapshot.
	shortLogs bool
	// prepare, if set, changes the configuration of each member.
	prepare func(*member.Config)
}

type cluster struct {
	setup
	t       *testing.T
	rng     *rand.Rand
	net     network
	disks   []*disk
	members []*member.Member
	// clients counts the goroutines that send requests in the background.
	clients sync.WaitGroup
	// acknowledged holds the keys of all successful puts.
	acknowledged sync.Map
}

// simulate runs a test on a new cluster. Then it ends all faults, and checks the members' data.
func simulate(t *testing.T, name string, s setup, test func(*cluster)) {
	t.Helper()
	for round := range max(*rounds, 1) {
		t.Run(fmt.Sprintf("%s,members=%d,spread=%t,round=%d", name, s.size, s.spread, round), func(t *testing.T) {
			h := fnv.New64a()
			_, _ = h.Write([]byte(t.Name()))
			rng := rand.New(rand.NewPCG(seeds.First(), h.Sum64()))
			synctest.Test(t, func(t *testing.T) {
				c := &cluster{setup: s, t: t, rng: rng, members: make([]*member.Member, s.size)}
				c.net.changed = make(chan struct{})
				c.net.delay = 200 * time.Microsecond
				defer c.close()
				for i := range s.size {
					c.disks = append(c.disks, &disk{FS: engine.NewMem()})
					c.start(i)
				}
				c.requireServes(time.Minute, c.all()...)
				pass(2 * electionTimeout) // The leaders take their places.
				test(c)
				c.heal()
				c.requireNothingLost()
			})
		})
	}
}

func peerURL(i int) string { return fmt.Sprintf("http://127.0.0.1:100%d", i) }

func (c *cluster) start(i int) {
	routes, err := route.Parse(route.DefaultResourceGroups, route.DefaultEtcdPrefix)
	require.NoError(c.t, err)
	var initial []string
	for j := range c.size {
		initial = append(initial, fmt.Sprintf("m%d=%s", j, peerURL(j)))
	}
	cfg := member.Config{
		Planes: route.NewPlanes("/*"),
		Dir:    "data", FS: c.disks[i], Name: fmt.Sprintf("m%d", i), PeerURLs: []string{peerURL(i)}, ClientURLs: []string{peerURL(i)},
		InitialCluster: strings.Join(initial, ","), Routes: routes, SpreadLeaders: c.spread, CacheBytes: 1 << 20,
		PeerListeners: []net.Listener{c.net.listen(i)},
		PeerConnect: func(ctx context.Context, _, address string) (net.Conn, error) {
			return c.net.connect(ctx, i, int(address[len(address)-1]-'0'))
		},
		Fatal: func(err error) { c.t.Errorf("member %d: %v", i, err) },
	}
	if c.shortLogs {
		cfg.SnapshotCount = 2
		cfg.CatchUpEntries = 1
	}
	if c.prepare != nil {
		c.prepare(&cfg)
	}
	if *showLogs {
		cfg.Logger = slog.New(slog.NewTextHandler(c.t.Output(), &slog.HandlerOptions{Level: slog.LevelDebug})).With("member", i)
	}
	c.members[i], err = member.Open(c.t.Context(), cfg)
	require.NoError(c.t, err)
}

func (c *cluster) stop(i int) {
	if m := c.members[i]; m != nil {
		c.members[i] = nil
		require.NoError(c.t, m.Close())
	}
}

func (c *cluster) heal() {
	c.net.setCuts(cuts{})
	for _, d := range c.disks {
		d.setSync(0)
		d.tariff.Store(nil)
		d.tableBytesPerSecond.Store(0)
	}
	pass(electionTimeout)
}

func (c *cluster) close() {
	c.heal()
	c.clients.Wait()
	for i := range c.members {
		c.stop(i)
	}
	pass(time.Minute) // Packets and timers run out.
}

// all returns the running members, except for the given ones.
func (c *cluster) all(except ...int) (all []int) {
	for i, m := range c.members {
		if m != nil && !slices.Contains(except, i) {
			all = append(all, i)
		}
	}
	return all
}

// leader returns the member that leads core. REQUIRES: exactly one member thinks so.
func (c *cluster) leader() int {
	return slices.IndexFunc(c.members, func(m *member.Member) bool { return m != nil && m.Leader() == m.Status().MemberID })
}

// terms returns the raft terms of all replicas.
func (c *cluster) terms() (terms []uint64) {
	for _, i := range c.all() {
		for _, g := range c.members[i].Groups() {
			terms = append(terms, g.Term)
		}
	}
	return terms
}

// put writes a new key with a value that cannot be compressed. It gives up when the gateway would.
func (c *cluster) put(m *member.Member, prefix string, valueBytes int) (revision int64, err error) {
	ctx, cancel := context.WithTimeout(c.t.Context(), 7*time.Second)
	defer cancel()
	key := fmt.Sprint(prefix, rand.Uint64())
	value := make([]byte, valueBytes)
	var seed [32]byte
	copy(seed[:], key[len(prefix):])
	_, _ = rand.NewChaCha8(seed).Read(value) // It never fails.
	res, err := m.Do(ctx, &evaluate.Put{Key: []byte(key), Value: value}, evaluate.TableVersion{})
	if err == nil {
		c.acknowledged.Store(key, true)
	}
	return res.Revision, err
}

// requireServes requires that each of the given members acknowledges a write in every group within the bound.
func (c *cluster) requireServes(bound time.Duration, members ...int) {
	c.t.Helper()
	began := now()
	served := make([]sync.Map, c.size)
	for tick := 0; ; tick++ {
		var missing error
		for _, i := range members {
			for _, prefix := range prefixes {
				if _, ok := served[i].Load(prefix); ok {
					continue
				}
				missing = errors.Join(missing, fmt.Errorf("member %d takes no write of %s", i, prefix))
				if m := c.members[i]; tick%5 == 0 {
					c.clients.Go(func() {
						if _, err := c.put(m, prefix, 1); err == nil {
							served[i].Store(prefix, true)
						}
					})
				}
			}
		}
		if missing == nil {
			c.t.Logf("served after %v of at most %v", now().Sub(began), bound)
			return
		}
		if now().Sub(began) >= bound {
			c.t.Fatalf("after %v, with the terms %v:\n%v", bound, c.terms(), missing)
		}
		pass(electionTimeout / 10)
	}
}

// requireNothingLost requires that every member has every acknowledged key.
func (c *cluster) requireNothingLost() {
	c.requireServes(time.Minute, c.all()...)
	c.clients.Wait()
	for _, i := range c.all() {
		everything := &evaluate.Range{Key: []byte("/"), End: []byte("0"), KeysOnly: true}
		res, err := c.members[i].Read(c.t.Context(), everything, false, evaluate.TableVersion{})
		require.NoError(c.t, err)
		found := map[any]bool{}
		for _, kv := range res.KVs {
			found[string(kv.Key)] = true
		}
		for key := range c.acknowledged.Range {
			require.True(c.t, found[key], "member %d lacks %s", i, key)
		}
	}
}
