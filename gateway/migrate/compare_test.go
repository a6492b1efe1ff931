package migrate

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"github.com/pebbledash/pebbledash/gateway/migrationpb"
)

// leaseLookup is a leaseRange whose TTLs come from a function.
type leaseLookup struct {
	leaseRange
	ttl func(id int64) (int64, error)
}

func (l leaseLookup) LeaseTimeToLive(_ context.Context, r *pb.LeaseTimeToLiveRequest, _ ...grpc.CallOption) (*pb.LeaseTimeToLiveResponse, error) {
	ttl, err := l.ttl(r.ID)
	return &pb.LeaseTimeToLiveResponse{TTL: ttl, GrantedTTL: ttl}, err
}

func clusterWithLeases(count int64, ttl func(id int64) (int64, error)) *cluster {
	return &cluster{lease: leaseLookup{leaseRange{first: 1, count: count}, ttl}}
}

// Clients are stopped while Finish copies and compares the leases, so it must not wait for each lookup in turn.
func TestLeaseLookupsRunConcurrently(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const count = 2 * maxLeaseLookups
		var waiting atomic.Int64
		answer := make(chan struct{})
		c := clusterWithLeases(count, func(id int64) (int64, error) {
			waiting.Add(1)
			<-answer
			return id, nil
		})
		m := &migration{source: &migrationpb.Source{}, src: c, dst: c}
		m.batch = newBatch(m, nil, 1)
		done := make(chan error, 1)
		go func() {
			err := m.followLeases(t.Context(), true)
			if err == nil {
				_, err = m.compareLeases(t.Context(), false)
			}
			done <- err
		}()
		roundTrips := 0
		for synctest.Wait(); len(done) == 0; synctest.Wait() {
			roundTrips++
			for range waiting.Swap(0) {
				answer <- struct{}{}
			}
		}
		require.NoError(t, <-done)
		require.Equal(t, 3*count/maxLeaseLookups, roundTrips)
		require.Len(t, m.batch.next.Grants, count)
		for _, l := range m.batch.next.Grants {
			require.Equal(t, l.Id, l.Ttl)
		}
	})
}

// The comparison notices one wrong lease among many.
func TestCompareLeases(t *testing.T) {
	const (
		count = 200
		odd   = 7
		ended = -1
	)
	with := func(ttl int64, err error) *cluster {
		return clusterWithLeases(count, func(id int64) (int64, error) {
			if id == odd {
				return ttl, err
			}
			return id, nil
		})
	}
	for name, c := range map[string]struct {
		src, dst *cluster
		want     error
	}{
		"equal":               {with(60, nil), with(60, nil), nil},
		"ended at the source": {with(ended, nil), with(60, nil), nil},
		"not copied":          {with(60, nil), with(ended, nil), errOtherTTL},
		"another TTL":         {with(60, nil), with(61, nil), errOtherTTL},
		"failed lookup":       {with(0, errStreamTimeout), with(60, nil), errStreamTimeout},
	} {
		m := &migration{src: c.src, dst: c.dst}
		_, err := m.compareLeases(t.Context(), false)
		require.ErrorIs(t, err, c.want, name)
	}
}
