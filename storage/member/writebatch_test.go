package member_test

import (
	"fmt"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/route"
)

// TestWriteBatchDeletesNoRanges: a request that may delete many keys must use Member.Do.
func TestWriteBatchDeletesNoRanges(t *testing.T) { simulate(t, testWriteBatchDeletesNoRanges) }

func testWriteBatchDeletesNoRanges(t *testing.T) {
	leader := newCluster(t, 1, nil).leader()
	add := func(op evaluate.Op) bool {
		l := &group.Proposal{}
		all := leader.NewWriteBatch()
		l.Set(t.Context(), op, nil)
		return all.Add(l)
	}
	one := &evaluate.DeleteRange{Key: []byte("a")}
	many := &evaluate.DeleteRange{Key: []byte("a"), End: []byte("b")}
	require.True(t, add(one))
	require.False(t, add(many))
	require.True(t, add(&evaluate.Txn{Success: []evaluate.Op{one}}))
	require.False(t, add(&evaluate.Txn{Failure: []evaluate.Op{one, many}}))
}

// tally counts successful and failed proposals. It also counts how often each proposal finishes, in Proposal.UserData.
type tally struct{ done, failed atomic.Int64 }

func (a *tally) Finished(ps []*group.Proposal) {
	for _, p := range ps {
		if _, err := p.Outcome(); err != nil {
			a.failed.Add(1)
		} else {
			a.done.Add(1)
		}
		p.UserData.(*atomic.Int32).Add(1)
	}
}

// TestEachWriteFinishesOnce: a member with several groups is closed under load. Afterwards every write must have
// finished exactly once.
func TestEachWriteFinishesOnce(t *testing.T) {
	routes, err := route.Parse(route.DefaultResourceGroups, "/registry")
	require.NoError(t, err)
	m := start(t, engine.NewMem(), routes)
	var all tally
	var closed atomic.Bool
	var clients sync.WaitGroup
	told := make([][]*atomic.Int32, 4)
	for c := range told {
		clients.Go(func() {
			for !closed.Load() {
				batch := m.NewWriteBatch()
				for i := range 16 * len(groupKeys) {
					p := &group.Proposal{UserData: new(atomic.Int32)}
					p.Set(t.Context(), &evaluate.Put{Key: fmt.Append([]byte(groupKeys[i%4]), c, i)}, &all)
					if batch.Add(p) {
						told[c] = append(told[c], p.UserData.(*atomic.Int32))
					}
				}
				batch.Submit()
				for _, n := range told[c][max(0, len(told[c])-16*len(groupKeys)):] {
					for n.Load() == 0 && !closed.Load() {
						runtime.Gosched()
					}
				}
			}
		})
	}
	for all.done.Load() < 5000 && all.failed.Load() == 0 {
		runtime.Gosched()
	}
	require.NoError(t, m.Close())
	closed.Store(true)
	clients.Wait()
	require.GreaterOrEqual(t, all.done.Load(), int64(5000))
	for _, counts := range told {
		for _, n := range counts {
			require.EqualValues(t, 1, n.Load())
		}
	}
}
