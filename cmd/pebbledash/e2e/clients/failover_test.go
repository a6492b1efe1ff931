package clients

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.etcd.io/etcd/client/v3/leasing"
	"go.etcd.io/etcd/client/v3/mirror"
	"go.etcd.io/etcd/client/v3/naming/endpoints"
	"go.etcd.io/etcd/client/v3/ordering"
	"golang.org/x/sync/errgroup"

	"github.com/pebbledash/pebbledash/gateway/electionpb"
	"github.com/pebbledash/pebbledash/gateway/lockpb"
	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

const (
	// minRounds is the number of rounds that each client must finish before the next kill or restart.
	minRounds = 5
	// attemptTimeout bounds one attempt of a request.
	attemptTimeout = 5 * time.Second
	// retryPause is the pause between attempts.
	retryPause = 10 * time.Millisecond
)

// failoverTest coordinates a failover test. Clients work in rounds, while the leader is killed and restarted twice.
type failoverTest struct {
	members   []*server.Server
	endpoints []string
	rounds    chan string
	over      chan struct{}
}

// A workload describes the requests of one client. It runs until round returns false, and returns the first problem that it finds.
type workload func(ctx context.Context, f *failoverTest, c *clientv3.Client, round func() bool) error

var workloads = map[string]workload{
	"mutex":            mutexWorkload,
	"election":         electionWorkload,
	"stm":              stmWorkload,
	"mirror":           mirrorWorkload,
	"naming":           namingWorkload,
	"leasing":          leasingWorkload,
	"ordering":         orderingWorkload,
	"lock service":     lockServiceWorkload,
	"election service": electionServiceWorkload,
}

func TestFailover(t *testing.T) {
	f := &failoverTest{
		members: server.RunCluster(t, server.Config{Binary: target.Path}, 3),
		rounds:  make(chan string), over: make(chan struct{}),
	}
	for _, m := range f.members {
		f.endpoints = append(f.endpoints, m.Endpoint())
	}
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	clients, ctx := errgroup.WithContext(ctx)
	for name, do := range workloads {
		c := dial(t, f.endpoints...)
		clients.Go(func() error {
			if err := do(ctx, f, c, func() bool { return f.round(ctx, name) }); err != nil {
				return fmt.Errorf("%s: %w", name, err)
			}
			return nil
		})
	}
	err := f.killAndRestartLeader(ctx, dial(t, f.endpoints...))
	close(f.over)
	// Check the clients' errors first, because they are more precise than err.
	require.NoError(t, clients.Wait())
	require.NoError(t, err)
}

// round records that the named client has finished a round. It reports whether the client should run another round.
func (f *failoverTest) round(ctx context.Context, name string) bool {
	select {
	case f.rounds <- name:
		return true
	case <-f.over:
	case <-ctx.Done():
	}
	return false
}

func (f *failoverTest) killAndRestartLeader(ctx context.Context, c *clientv3.Client) error {
	var gone *server.Server
	kill := func() (err error) {
		if gone, err = f.leader(ctx, c); err == nil {
			err = gone.Kill()
		}
		return err
	}
	restart := func() error { return gone.Restart(ctx) }
	for _, act := range []func() error{kill, restart, kill, restart} {
		if err := f.runRounds(ctx, nil); err != nil {
			return err
		}
		acted := make(chan error, 1)
		go func() { acted <- act() }()
		if err := f.runRounds(ctx, acted); err != nil {
			return err
		}
	}
	return f.runRounds(ctx, nil)
}

// runRounds lets the clients run until actionDone delivers a result, and returns that result. If actionDone is nil,
// runRounds waits until every client has finished minRounds rounds.
func (f *failoverTest) runRounds(ctx context.Context, actionDone <-chan error) error {
	counts := map[string]int{}
	for done := 0; actionDone != nil || done < len(workloads); {
		select {
		case name := <-f.rounds:
			if counts[name]++; counts[name] == minRounds {
				done++
			}
		case err := <-actionDone:
			return err
		case <-ctx.Done():
			return fmt.Errorf("rounds of %v: %w", counts, context.Cause(ctx))
		}
	}
	return nil
}

func (f *failoverTest) leader(ctx context.Context, c *clientv3.Client) (*server.Server, error) {
	var found *server.Server
	err := retry(ctx, func(ctx context.Context) error {
		for i, e := range f.endpoints {
			if s, err := c.Status(ctx, e); err == nil && s.Leader == s.Header.MemberId {
				found = f.members[i]
				return nil
			}
		}
		return errors.New("there is no leader")
	})
	return found, err
}

// retry calls do until it succeeds or ctx is done.
func retry(ctx context.Context, do func(context.Context) error) error {
	ticker := clock.Real{}.NewTicker(retryPause)
	defer ticker.Stop()
	for {
		bounded, cancel := context.WithTimeout(ctx, attemptTimeout)
		err := do(bounded)
		cancel()
		if err == nil {
			return nil
		}
		select {
		case <-ticker.C():
		case <-ctx.Done():
			return fmt.Errorf("%w; last error: %w", context.Cause(ctx), err)
		}
	}
}

// longSession returns a session whose lease outlasts the test.
func longSession(ctx context.Context, c *clientv3.Client) (s *concurrency.Session, err error) {
	err = retry(ctx, func(context.Context) (err error) {
		s, err = concurrency.NewSession(c, concurrency.WithTTL(300))
		return err
	})
	return s, err
}

// mutexWorkload runs several contenders for a lock, and checks that only one holds it at a time.
func mutexWorkload(ctx context.Context, _ *failoverTest, c *clientv3.Client, round func() bool) error {
	var inside atomic.Int32
	var owners errgroup.Group
	for range 3 {
		s, err := longSession(ctx, c)
		if err != nil {
			return err
		}
		owners.Go(func() error {
			mu := concurrency.NewMutex(s, "/mutex")
			for {
				if err := retry(ctx, mu.Lock); err != nil {
					return err
				}
				if n := inside.Add(1); n != 1 {
					return fmt.Errorf("%d clients hold the lock at once", n)
				}
				more := round()
				inside.Add(-1)
				if err := retry(ctx, mu.Unlock); err != nil || !more {
					return err
				}
			}
		})
	}
	return owners.Wait()
}

// electionWorkload runs candidates that take turns as leader. Each leads until it resigns.
func electionWorkload(ctx context.Context, _ *failoverTest, c *clientv3.Client, round func() bool) error {
	var leading atomic.Int32
	var candidates errgroup.Group
	for i := range 3 {
		s, err := longSession(ctx, c)
		if err != nil {
			return err
		}
		candidates.Go(func() error {
			for {
				// Use a new Election for each campaign, because an Election is not reliable after Resign.
				e := concurrency.NewElection(s, "/election")
				if err := retry(ctx, func(ctx context.Context) error { return e.Campaign(ctx, strconv.Itoa(i)) }); err != nil {
					return err
				}
				if n := leading.Add(1); n != 1 {
					return fmt.Errorf("%d candidates lead at once", n)
				}
				err := retry(ctx, func(ctx context.Context) error {
					r, err := e.Leader(ctx)
					if err == nil && string(r.Kvs[0].Key) != e.Key() {
						return fmt.Errorf("the leader is %s, want %s", r.Kvs[0].Key, e.Key())
					}
					return err
				})
				if err != nil {
					return err
				}
				more := round()
				leading.Add(-1)
				key := e.Key()
				// Delete the key to resign. A delete can be retried if its outcome is unknown.
				err = retry(ctx, func(ctx context.Context) error {
					_, err := c.Delete(ctx, key)
					return err
				})
				if err != nil || !more {
					return err
				}
			}
		})
	}
	return candidates.Wait()
}

// stmWorkload transfers money between accounts at each isolation level that prevents lost updates, and
// checks the total.
func stmWorkload(ctx context.Context, _ *failoverTest, c *clientv3.Client, round func() bool) error {
	const (
		accounts = 5
		each     = 100
	)
	account := func(i int) string { return fmt.Sprintf("/account/%d", i%accounts) }
	for i := range accounts {
		if err := retry(ctx, func(ctx context.Context) error {
			_, err := c.Put(ctx, account(i), strconv.Itoa(each))
			return err
		}); err != nil {
			return err
		}
	}
	var tellers errgroup.Group
	for i, level := range []concurrency.Isolation{concurrency.SerializableSnapshot, concurrency.Serializable, concurrency.RepeatableReads} {
		tellers.Go(func() error {
			for n := 1; round(); n++ {
				from := account(i * n)
				to := account(i*n + n%(accounts-1) + 1)
				if err := retry(ctx, func(ctx context.Context) error {
					_, err := concurrency.NewSTM(c, func(stm concurrency.STM) error {
						have, err := strconv.Atoi(stm.Get(from))
						if err != nil {
							return err
						}
						has, err := strconv.Atoi(stm.Get(to))
						stm.Put(from, strconv.Itoa(have-1))
						stm.Put(to, strconv.Itoa(has+1))
						return err
					}, concurrency.WithIsolation(level), concurrency.WithAbortContext(ctx))
					return err
				}); err != nil {
					return err
				}
				var sum int
				if err := retry(ctx, func(ctx context.Context) error {
					sum = 0
					r, err := c.Get(ctx, "/account/", clientv3.WithPrefix())
					if err != nil {
						return err
					}
					for _, kv := range r.Kvs {
						n, _ := strconv.Atoi(string(kv.Value))
						sum += n
					}
					return nil
				}); err != nil {
					return err
				}
				if sum != accounts*each {
					return fmt.Errorf("the accounts total %d, want %d", sum, accounts*each)
				}
			}
			return nil
		})
	}
	return tellers.Wait()
}

// mirrorWorkload writes keys while a mirror copies them. At the end it compares the copy with the store.
func mirrorWorkload(ctx context.Context, f *failoverTest, c *clientv3.Client, round func() bool) error {
	writer, err := clientv3.New(clientv3.Config{Endpoints: f.endpoints, DialTimeout: testTimeout})
	if err != nil {
		return err
	}
	defer writer.Close()
	write := func(key, value string) error {
		return retry(ctx, func(ctx context.Context) error {
			_, err := writer.Put(ctx, key, value)
			return err
		})
	}
	for i := range 10 {
		if err := write("/mirror/"+key(i), "base"); err != nil {
			return err
		}
	}
	copied := map[string]string{}
	syncer := mirror.NewSyncer(c, "/mirror/", 0)
	responses, errs := syncer.SyncBase(ctx)
	for r := range responses {
		for _, kv := range r.Kvs {
			copied[string(kv.Key)] = string(kv.Value)
		}
	}
	if err := <-errs; err != nil {
		return err
	}
	following, stop := context.WithCancel(ctx)
	defer stop()
	updates := syncer.SyncUpdates(following)
	for n := 1; round(); n++ {
		if err := write("/mirror/"+key(n%20), strconv.Itoa(n)); err != nil {
			return err
		}
		if n%3 == 0 {
			if err := retry(ctx, func(ctx context.Context) error {
				_, err := writer.Delete(ctx, "/mirror/"+key(n%7))
				return err
			}); err != nil {
				return err
			}
		}
	}
	var all *clientv3.GetResponse
	if err := retry(ctx, func(ctx context.Context) (err error) {
		// Write an end marker. Once the mirror has seen this key, it has seen all changes.
		if _, err = writer.Put(ctx, "/mirror/end", ""); err == nil {
			all, err = writer.Get(ctx, "/mirror/", clientv3.WithPrefix())
		}
		return err
	}); err != nil {
		return err
	}
	for r := range updates {
		if err := r.Err(); err != nil {
			return err
		}
		apply(copied, r.Events)
		if n := len(r.Events); n > 0 && r.Events[n-1].Kv.ModRevision >= maxModRevision(all) {
			break
		}
	}
	if len(copied) != len(all.Kvs) {
		return fmt.Errorf("the copy has %d keys, want %d", len(copied), len(all.Kvs))
	}
	for _, kv := range all.Kvs {
		if have := copied[string(kv.Key)]; have != string(kv.Value) {
			return fmt.Errorf("the copy has %q for %s, want %q", have, kv.Key, kv.Value)
		}
	}
	return nil
}

func maxModRevision(r *clientv3.GetResponse) (rev int64) {
	for _, kv := range r.Kvs {
		rev = max(rev, kv.ModRevision)
	}
	return rev
}

// namingWorkload changes an endpoint's address in each round, and waits until a watch reports the new address.
func namingWorkload(ctx context.Context, _ *failoverTest, c *clientv3.Client, round func() bool) error {
	m, err := endpoints.NewManager(c, "naming")
	if err != nil {
		return err
	}
	var updates endpoints.WatchChannel
	if err := retry(ctx, func(context.Context) (err error) {
		updates, err = m.NewWatchChannel(ctx) // The watch must outlive this attempt.
		return err
	}); err != nil {
		return err
	}
	for n := 1; round(); n++ {
		addr := fmt.Sprintf("127.0.0.1:%d", n)
		if err := retry(ctx, func(ctx context.Context) error {
			return m.AddEndpoint(ctx, "naming/a", endpoints.Endpoint{Addr: addr})
		}); err != nil {
			return err
		}
		for told := ""; told != addr; {
			select {
			case us, ok := <-updates:
				if !ok {
					return errors.New("the watch has ended")
				}
				told = us[len(us)-1].Endpoint.Addr
			case <-ctx.Done():
				return context.Cause(ctx)
			}
		}
	}
	return nil
}

// leasingWorkload writes with one client, and reads the writes with another that caches keys.
func leasingWorkload(ctx context.Context, f *failoverTest, c *clientv3.Client, round func() bool) error {
	other, err := clientv3.New(clientv3.Config{Endpoints: f.endpoints, DialTimeout: testTimeout})
	if err != nil {
		return err
	}
	defer other.Close()
	reader, stopReader, err := leasing.NewKV(c, "/leasing/")
	if err != nil {
		return err
	}
	defer stopReader()
	writer, stopWriter, err := leasing.NewKV(other, "/leasing/")
	if err != nil {
		return err
	}
	defer stopWriter()
	for n := 1; round(); n++ {
		want := strconv.Itoa(n)
		if err := retry(ctx, func(ctx context.Context) error {
			_, err := writer.Put(ctx, "/leased", want)
			return err
		}); err != nil {
			return err
		}
		if err := retry(ctx, func(ctx context.Context) error {
			r, err := reader.Get(ctx, "/leased")
			if err == nil && string(r.Kvs[0].Value) != want {
				return fmt.Errorf("read %s after %s was written", r.Kvs[0].Value, want)
			}
			return err
		}); err != nil {
			return err
		}
	}
	return nil
}

// orderingWorkload makes serializable reads. They may be stale, but their revisions must never decrease.
func orderingWorkload(ctx context.Context, f *failoverTest, c *clientv3.Client, round func() bool) error {
	members, err := clientv3.New(clientv3.Config{Endpoints: f.endpoints, DialTimeout: testTimeout})
	if err != nil {
		return err
	}
	defer members.Close()
	kv := ordering.NewKV(members, ordering.NewOrderViolationSwitchEndpointClosure(members))
	var last int64
	for n := 1; round(); n++ {
		if err := retry(ctx, func(ctx context.Context) error {
			_, err := c.Put(ctx, "/ordering", strconv.Itoa(n))
			return err
		}); err != nil {
			return err
		}
		var r *clientv3.GetResponse
		if err := retry(ctx, func(ctx context.Context) (err error) {
			r, err = kv.Get(ctx, "/ordering", clientv3.WithSerializable())
			return err
		}); err != nil {
			return err
		}
		if r.Header.Revision < last {
			return fmt.Errorf("read at %d after %d", r.Header.Revision, last)
		}
		last = r.Header.Revision
	}
	return nil
}

// lockServiceWorkload runs several clients of the Lock service, and checks that only one holds the lock at a time.
func lockServiceWorkload(ctx context.Context, _ *failoverTest, c *clientv3.Client, round func() bool) error {
	locks := lockpb.NewLockClient(c.ActiveConnection())
	var inside atomic.Int32
	var owners errgroup.Group
	for range 3 {
		s, err := longSession(ctx, c)
		if err != nil {
			return err
		}
		owners.Go(func() error {
			for {
				var held *lockpb.LockResponse
				if err := retry(ctx, func(ctx context.Context) (err error) {
					held, err = locks.Lock(ctx, &lockpb.LockRequest{Name: []byte("/lock"), Lease: int64(s.Lease())})
					return err
				}); err != nil {
					return err
				}
				if n := inside.Add(1); n != 1 {
					return fmt.Errorf("%d clients hold the lock at once", n)
				}
				more := round()
				inside.Add(-1)
				if err := retry(ctx, func(ctx context.Context) error {
					_, err := locks.Unlock(ctx, &lockpb.UnlockRequest{Key: held.Key})
					return err
				}); err != nil || !more {
					return err
				}
			}
		})
	}
	return owners.Wait()
}

// electionServiceWorkload repeatedly wins the election and proclaims a value.
func electionServiceWorkload(ctx context.Context, _ *failoverTest, c *clientv3.Client, round func() bool) error {
	elections := electionpb.NewElectionClient(c.ActiveConnection())
	name := []byte("/service")
	s, err := longSession(ctx, c)
	if err != nil {
		return err
	}
	for n := 1; round(); n++ {
		value := []byte(strconv.Itoa(n))
		if err := retry(ctx, func(ctx context.Context) error {
			won, err := elections.Campaign(ctx, &electionpb.CampaignRequest{Name: name, Lease: int64(s.Lease()), Value: value})
			if err != nil {
				return err
			}
			leader, err := elections.Leader(ctx, &electionpb.LeaderRequest{Name: name})
			if err == nil && string(leader.Kv.Value) != string(value) {
				return fmt.Errorf("the leader is %s, want %s", leader.Kv.Value, value)
			}
			if err == nil && n%2 == 0 {
				_, err = elections.Resign(ctx, &electionpb.ResignRequest{Leader: won.Leader})
			}
			return err
		}); err != nil {
			return err
		}
	}
	return nil
}
