package losses

import (
	"context"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"os/exec"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"github.com/pebbledash/pebbledash/pkg/testing/etcdclient"
	"github.com/pebbledash/pebbledash/pkg/testing/seeds"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

var sequences = flag.Int("sequences", 2, "number of random sequences")

const (
	// hangTimeout bounds a sequence, and callTimeout one attempt of a request.
	hangTimeout = 10 * time.Minute
	callTimeout = 20 * time.Second
	// lostWrites is the least number of writes that a loss takes.
	lostWrites = 3
)

// keys has a key of the group core, and one of another group. Each write changes one of them.
var keys = []string{"/registry/secrets/shop/db", "/registry/pods/shop/web"}

// A world is a store that is replaced again and again, and one client that outlives it.
type world struct {
	t       *testing.T
	ctx     context.Context
	rng     *rand.Rand
	program string
	// urls has the client and the peer URL of each restored member. So all restored clusters of one size have the same ID.
	urls    []string
	members server.Cluster
	client  *clientv3.Client
	copies  []storedCopy

	// values holds the expected value of each key.
	values [2]string
	// revisions lists every revision that a write has got.
	revisions []int64
	// watch has seen the last write.
	watch clientv3.WatchChan
}

// A loss replaces the store with one that lacks the last writes. It reports false if it does not apply to the store.
type loss func(*world) bool

var losses = map[string]loss{
	"snapshot restore":  func(w *world) bool { return w.restore(bySnapshot) },
	"backup restore":    func(w *world) bool { return w.restore(byBackup) },
	"etcdutl restore":   func(w *world) bool { return w.restore(byEtcdutl) },
	"promotion":         (*world).promote,
	"salvage":           (*world).salvage,
	"force-new-cluster": (*world).force,
}

// TestSequences runs every kind of loss at least once in each sequence. The restores take any earlier copy.
func TestSequences(t *testing.T) {
	if testing.Short() {
		t.Skip("needs etcdutl, which may have to be built")
	}
	for i := range uint64(*sequences) {
		seed := seeds.First() + i
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			t.Logf("PEBBLEDASH_SEED=%d repeats this sequence", seed)
			w := newWorld(t, seed)
			names := slices.Sorted(maps.Keys(losses))
			for missing := slices.Clone(names); len(missing) > 0; {
				name := missing[w.rng.IntN(len(missing))]
				if w.rng.IntN(3) == 0 {
					name = names[w.rng.IntN(len(names))]
				}
				if w.survive(name, losses[name]) {
					missing = slices.DeleteFunc(missing, func(other string) bool { return other == name })
				} else {
					require.True(t, w.survive("snapshot restore", losses["snapshot restore"])) // The next store may have another size.
				}
			}
		})
	}
}

func newWorld(t *testing.T, seed uint64) *world {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), hangTimeout)
	t.Cleanup(cancel)
	urls, err := server.FreeURLs(6)
	require.NoError(t, err)
	w := &world{t: t, ctx: ctx, rng: rand.New(rand.NewPCG(seed, 0)), program: server.PebbledashOnly(t).Path, urls: urls}
	w.client = etcdclient.New(t, clientv3.Config{DialOptions: []grpc.DialOption{etcdclient.QuickReconnect()}}, urls[0])
	w.replaceMembers(w.newMembers())
	w.write(1)
	w.watchFromLastWrite()
	w.takeCopy()
	return w
}

// survive causes a loss, and checks that no client can overlook it.
func (w *world) survive(name string, lose loss) bool {
	t := w.t
	if !lose(w) {
		return false
	}
	t.Logf("%s, to %d members", name, len(w.members))
	given := slices.Clone(w.revisions)
	last := slices.Max(given)
	for _, m := range w.members {
		own := etcdclient.New(t, clientv3.Config{}, m.Endpoint())
		for i, key := range keys {
			r, err := own.Get(w.ctx, key, clientv3.WithSerializable())
			require.NoError(t, err)
			require.Greater(t, r.Header.Revision, last, "the first answer of %s", m.Name())
			require.Equal(t, w.values[i], valueOf(r))
		}
		// This watch may ask for a revision of a store that was lost long ago.
		from := given[w.rng.IntN(len(given))] + 1
		w.checkCompacted(own.Watch(w.ctx, "/", clientv3.WithPrefix(), clientv3.WithRev(from)))
		require.NoError(t, own.Close())
	}

	stale := w.watch
	w.watch = nil
	for range 2 * lostWrites {
		w.write(1)
		for _, key := range keys {
			r, err := w.client.Txn(w.ctx).If(clientv3.Compare(clientv3.ModRevision(key), "=", last)).Then(clientv3.OpPut(key, "stale")).Commit()
			require.NoError(t, err)
			require.False(t, r.Succeeded, "a compare-and-swap with the revision of a lost write")
		}
	}
	w.checkCompacted(stale)
	w.watchFromLastWrite()

	if w.rng.IntN(3) == 0 {
		// A restart loses nothing, so the watch goes on.
		require.NoError(t, w.members.Kill())
		require.NoError(t, w.members.Start(w.ctx))
		w.write(1)
	}
	w.takeCopy()
	return true
}

func valueOf(r *clientv3.GetResponse) string {
	if len(r.Kvs) == 0 {
		return ""
	}
	return string(r.Kvs[0].Value)
}

func (w *world) checkCompacted(watch clientv3.WatchChan) {
	w.t.Helper()
	r := <-watch
	require.Empty(w.t, r.Events, "a watch has resumed across the loss")
	require.ErrorIs(w.t, r.Err(), rpctypes.ErrCompacted)
}

func (w *world) watchFromLastWrite() {
	w.watch = w.client.Watch(w.ctx, "/", clientv3.WithPrefix(), clientv3.WithRev(w.revisions[len(w.revisions)-1]))
	w.awaitLastWrite()
}

func (w *world) awaitLastWrite() {
	for r := range w.watch {
		require.NoError(w.t, r.Err())
		if n := len(r.Events); n > 0 && r.Events[n-1].Kv.ModRevision == w.revisions[len(w.revisions)-1] {
			return
		}
	}
	require.Fail(w.t, "the watch has ended", "%v", w.ctx.Err())
}

// write makes n writes, whose revisions must exceed all earlier ones. The watch sees them, if there is one.
func (w *world) write(n int) {
	for range n {
		i := w.rng.IntN(len(keys))
		w.values[i] = strconv.Itoa(len(w.revisions))
		var revision int64
		w.await(func(ctx context.Context) error { // The client may still be connected to a member that was killed.
			r, err := w.client.Put(ctx, keys[i], w.values[i])
			if err == nil {
				revision = r.Header.Revision
			}
			return err
		})
		if len(w.revisions) > 0 {
			require.Greater(w.t, revision, slices.Max(w.revisions))
		}
		w.revisions = append(w.revisions, revision)
	}
	if w.watch != nil {
		w.awaitLastWrite()
	}
}

// await calls fn until it succeeds.
func (w *world) await(fn func(context.Context) error) {
	w.t.Helper()
	require.NoError(w.t, etcdclient.Retry(w.ctx, func(ctx context.Context) error {
		ctx, cancel := context.WithTimeout(ctx, callTimeout)
		defer cancel()
		return fn(ctx)
	}))
}

// A cluster has got far ahead of the clock, as a wrong clock would put it. An older backup of the same repository is restored.
func TestRepositoryIsAheadOfClock(t *testing.T) {
	t.Parallel()
	w := newWorld(t, seeds.First())
	first := w.copies[0]
	w.restore(func(w *world, _ storedCopy) []string {
		return append(byBackup(w, first), "--bump-revision=3500000000000000", "--mark-compacted")
	})
	w.watch = nil
	w.write(1)
	w.watchFromLastWrite()
	w.run(w.program, append([]string{"backup", "create", "--endpoints=" + w.members[0].Endpoint()}, first.repositoryFlags...)...)
	older := append([]string{"backup", "restore", "--at=2"}, first.repositoryFlags...)

	args := append(slices.Clone(older), "--data-dir="+t.TempDir(), "--bump-revision=1000000000", "--mark-compacted")
	out, err := exec.CommandContext(w.ctx, w.program, args...).CombinedOutput()
	require.Error(t, err)
	require.Contains(t, string(out), "would give revisions again")
	w.survive("an older backup", func(w *world) bool {
		return w.restore(func(w *world, _ storedCopy) []string { return append([]string{w.program}, older...) })
	})
}
