package member_test

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// TestTableVersion sends writes and reads with an outdated table version. Every member must refuse them, even a member
// that has not applied the newer version yet.
func TestTableVersion(t *testing.T) { simulate(t, testTableVersion) }

func testTableVersion(t *testing.T) {
	c := newCluster(t, 3, withStableLeader)
	b := evaluate.TableVersion{Table: "of-test"}
	var err error
	b.Version, err = c.nodes[0].WriteRecords(t.Context(), b.Table, 0, nil)
	require.NoError(t, err)
	for i := range 60 {
		writer := c.nodes[i%3]
		asker := c.nodes[(i+1+i/3%2)%3]
		version, err := writer.WriteRecords(t.Context(), b.Table, b.Version, []mvcc.RecordWrite{{Key: "k", Value: []byte{byte(i)}}})
		require.NoError(t, err)
		before := writer.Revision()
		key := fmt.Appendf(nil, "/registry/pods/%d", i)

		_, err = asker.Do(t.Context(), &evaluate.Put{Key: key, Value: []byte("v")}, b)
		require.ErrorIs(t, err, evaluate.ErrRecordsChanged)
		_, err = asker.Read(t.Context(), &evaluate.Range{Key: key}, false, b)
		require.ErrorIs(t, err, evaluate.ErrRecordsChanged)
		res, err := asker.Read(t.Context(), &evaluate.Range{Key: key}, false, evaluate.TableVersion{})
		require.NoError(t, err)
		require.Zero(t, res.Count, "a put that was checked against an older version took effect")
		require.Equal(t, before, res.Revision)

		b.Version = version
		res, err = asker.Do(t.Context(), &evaluate.Put{Key: key, Value: []byte("v")}, b)
		require.NoError(t, err)
		require.Equal(t, before+1, res.Revision)
		res, err = asker.Read(t.Context(), &evaluate.Range{Key: key}, false, b)
		require.NoError(t, err)
		require.EqualValues(t, 1, res.Count)
		_, err = asker.Read(t.Context(), &evaluate.Range{Key: key}, true, b)
		require.NoError(t, err)
	}
}

// TestReadWaitsForFirstRecords creates a table of records while one member's replica of core is stalled. A linearizable
// read of a pod on that member must wait until the table arrives. Otherwise the read could miss that authentication was
// enabled, because that setting is stored in such a table.
func TestReadWaitsForFirstRecords(t *testing.T) { simulate(t, testReadWaitsForFirstRecords) }

func testReadWaitsForFirstRecords(t *testing.T) {
	var stalled atomic.Value // the name of the member whose replica of core stalls
	release := make(chan struct{})
	resume := sync.OnceFunc(func() { close(release) })
	c := newCluster(t, 3, func(cfg *member.Config) {
		withStableLeader(cfg)
		cfg.RecordsChanged = func(table string) {
			if table == "stall" && stalled.Load() == cfg.Name {
				<-release
			}
		}
	})
	t.Cleanup(resume) // must run before the members are closed
	leader := c.leader()
	behind := c.except(leader)[0]
	stalled.Store(behind.name)
	checked := evaluate.TableVersion{Table: "of-test"}
	for _, table := range []string{"stall", checked.Table} {
		_, err := leader.WriteRecords(t.Context(), table, 0, nil)
		require.NoError(t, err)
	}

	pod := &evaluate.Range{Key: []byte("/registry/pods/p")}
	ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
	defer cancel()
	_, err := behind.Read(ctx, pod, false, checked)
	require.ErrorIs(t, err, context.DeadlineExceeded)
	resume()
	_, err = behind.Read(t.Context(), pod, false, checked)
	require.ErrorIs(t, err, evaluate.ErrRecordsChanged)
}

// TestQueuedWriteSeesNewTableVersion changes a table while writes wait for a busy group. The writes were checked
// against the old version, so they must fail.
func TestQueuedWriteSeesNewTableVersion(t *testing.T) {
	simulate(t, testQueuedWriteSeesNewTableVersion)
}

func testQueuedWriteSeesNewTableVersion(t *testing.T) {
	reg := prometheus.NewRegistry()
	c := newCluster(t, 1, func(cfg *member.Config) { cfg.Registerer = reg })
	leader := c.leader()
	event := &evaluate.Put{Key: []byte("/registry/events/e")}
	busy := make(chan struct{})
	release := make(chan struct{})
	resume := sync.OnceFunc(func() { close(release) })
	t.Cleanup(resume) // must run before the member is closed
	block := hookContext{t.Context(), sync.OnceFunc(func() {
		close(busy)
		<-release
	})}
	var blocker batchListener
	leader.submitBatch(block, &blocker, &evaluate.Txn{Success: []evaluate.Op{event}})
	<-busy

	checked := evaluate.TableVersion{Table: "of-test"}
	errs := make(chan error, 2)
	queue := func(op evaluate.Op, metric string) {
		before := metricOf(t, reg, metric, "")
		go func() {
			_, err := leader.Do(t.Context(), op, checked)
			errs <- err
		}()
		c.eventually(func() bool { return metricOf(t, reg, metric, "") > before }, "the write is not queued")
	}
	queue(event, "pebbledash_group_proposals_pending")
	queue(&evaluate.Txn{Success: []evaluate.Op{event, &evaluate.Range{Key: []byte("secret")}}}, "pebbledash_reign_pending_crossings")

	_, err := leader.WriteRecords(t.Context(), checked.Table, checked.Version, nil)
	require.NoError(t, err)
	resume()
	require.ErrorIs(t, <-errs, evaluate.ErrRecordsChanged)
	require.ErrorIs(t, <-errs, evaluate.ErrRecordsChanged)
	blocker.Wait()
}
