package clients

import (
	"context"
	"errors"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

func TestMutex(t *testing.T) {
	t.Parallel()
	c := startMember(t)
	first := session(t, c)
	second := session(t, c)
	third := session(t, c)
	mine := concurrency.NewMutex(first, "/door")
	yours := concurrency.NewMutex(second, "/door")
	theirs := concurrency.NewMutex(third, "/door")
	require.NoError(t, mine.Lock(timeoutContext(t)))
	require.ErrorIs(t, yours.TryLock(timeoutContext(t)), concurrency.ErrLocked)

	// The owner can make its writes conditional on holding the lock.
	r, err := c.Txn(timeoutContext(t)).If(mine.IsOwner()).Then(clientv3.OpPut("/inside", "mine")).Commit()
	require.NoError(t, err)
	require.True(t, r.Succeeded)

	// A waiter that gives up leaves the queue.
	queue := watch(t, c, "/door/")
	impatient, cancel := context.WithCancel(timeoutContext(t))
	left := make(chan error, 1)
	go func() { left <- yours.Lock(impatient) }()
	require.True(t, queue().IsCreate())
	cancel()
	require.ErrorIs(t, <-left, context.Canceled)
	// A waiter that gives up before its put is acknowledged leaves its key behind. Delete the key in case that
	// has happened.
	_, err = c.Delete(timeoutContext(t), fmt.Sprintf("/door/%x", second.Lease()))
	require.NoError(t, err)

	// A waiter gets the lock when the owner's lease ends.
	locked := make(chan error, 1)
	go func() { locked <- theirs.Lock(timeoutContext(t)) }()
	require.NoError(t, first.Close())
	require.NoError(t, <-locked)
	r, err = c.Txn(timeoutContext(t)).If(mine.IsOwner()).Then(clientv3.OpPut("/inside", "mine")).Commit()
	require.NoError(t, err)
	require.False(t, r.Succeeded)
	require.NoError(t, theirs.Unlock(timeoutContext(t)))
	require.NoError(t, yours.TryLock(timeoutContext(t)))
}

func TestElection(t *testing.T) {
	t.Parallel()
	c := startMember(t)
	one := session(t, c)
	two := session(t, c)
	first := concurrency.NewElection(one, "/bread")
	second := concurrency.NewElection(two, "/bread")
	_, err := first.Leader(timeoutContext(t))
	require.ErrorIs(t, err, concurrency.ErrElectionNoLeader)
	seen := second.Observe(timeoutContext(t))
	next := func() string {
		t.Helper()
		r := <-seen
		require.NotNil(t, r)
		return string(r.Kvs[0].Value)
	}

	require.NoError(t, first.Campaign(timeoutContext(t), "rye"))
	require.Equal(t, "rye", next())
	require.NoError(t, first.Proclaim(timeoutContext(t), "wheat"))
	require.Equal(t, "wheat", next())

	won := make(chan error, 1)
	go func() { won <- second.Campaign(timeoutContext(t), "oats") }()
	// A leader can resume with its key and revision.
	again := concurrency.ResumeElection(one, "/bread", first.Key(), first.Rev())
	require.NoError(t, again.Proclaim(timeoutContext(t), "spelt"))
	require.Equal(t, "spelt", next())
	require.NoError(t, again.Resign(timeoutContext(t)))
	require.NoError(t, <-won)
	require.Equal(t, "oats", next())
	require.ErrorIs(t, first.Proclaim(timeoutContext(t), "rye"), concurrency.ErrElectionNotLeader)
	require.NoError(t, two.Close())
	_, err = first.Leader(timeoutContext(t))
	require.ErrorIs(t, err, concurrency.ErrElectionNoLeader)
}

// runSTM runs an STM transaction. It calls interfere once, after the first read of the first attempt.
func runSTM(t *testing.T, c *clientv3.Client, level concurrency.Isolation, reads []string, interfere func(), writes func(stm concurrency.STM)) (attempts int, saw []string, err error) {
	t.Helper()
	_, err = concurrency.NewSTM(c, func(stm concurrency.STM) error {
		attempts++
		saw = nil
		for i, key := range reads {
			saw = append(saw, stm.Get(key))
			if i == 0 && attempts == 1 {
				interfere()
			}
		}
		writes(stm)
		return nil
	}, concurrency.WithIsolation(level), concurrency.WithAbortContext(timeoutContext(t)))
	return attempts, saw, err
}

// The isolation level decides which concurrent writes make a transaction retry.
func TestIsolation(t *testing.T) {
	t.Parallel()
	c := startMember(t)
	for _, l := range []struct {
		name  string
		level concurrency.Isolation
		// Each field is the expected number of attempts if another client writes a key during the transaction.
		changedRead    int // attempts if the transaction has already read the key
		changedUnread  int // attempts if the transaction reads the key later
		changedWritten int // attempts if the transaction only writes the key
	}{
		{"serializable snapshot", concurrency.SerializableSnapshot, 2, 2, 2},
		{"serializable", concurrency.Serializable, 2, 2, 1},
		{"repeatable reads", concurrency.RepeatableReads, 2, 1, 1},
		{"read committed", concurrency.ReadCommitted, 1, 1, 1},
	} {
		t.Run(l.name, func(t *testing.T) {
			write := func(stm concurrency.STM) { stm.Put("out", "x") }
			for _, change := range []struct {
				key      string
				attempts int
			}{{"a", l.changedRead}, {"b", l.changedUnread}, {"out", l.changedWritten}} {
				put(t, c, "a", "1")
				put(t, c, "b", "1")
				put(t, c, "out", "1")
				attempts, saw, err := runSTM(t, c, l.level, []string{"a", "b"},
					func() { put(t, c, change.key, "2") }, write)
				require.NoError(t, err)
				require.Equal(t, change.attempts, attempts, "%s was changed", change.key)
				if change.attempts == 2 {
					want := map[string]string{"a": "1", "b": "1"}
					if change.key != "out" {
						want[change.key] = "2"
					}
					require.Equal(t, []string{want["a"], want["b"]}, saw)
				}
				require.Equal(t, "x", get(t, c, "out"))
			}
		})
	}
	t.Run("an error undoes it", func(t *testing.T) {
		failure := errors.New("no")
		put(t, c, "out", "1")
		_, err := concurrency.NewSTM(c, func(stm concurrency.STM) error {
			stm.Put("out", "x")
			stm.Del("a")
			require.Equal(t, "x", stm.Get("out"), "a transaction reads its own writes")
			require.Empty(t, stm.Get("a"))
			return failure
		})
		require.ErrorIs(t, err, failure)
		require.Equal(t, "1", get(t, c, "out"))
	})
	t.Run("keys fetched at once", func(t *testing.T) {
		put(t, c, "a", "1")
		_, err := concurrency.NewSTM(c, func(stm concurrency.STM) error {
			stm.Put("out", fmt.Sprint(stm.Rev("a") > 0, stm.Get("a"), stm.Get("none")))
			return nil
		}, concurrency.WithPrefetch("a", "none"))
		require.NoError(t, err)
		require.Equal(t, "true1", get(t, c, "out"))
	})
}
