package historysvc

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/gateway/historypb"
	"github.com/pebbledash/pebbledash/gateway/internal/service/servicetest"
	"github.com/pebbledash/pebbledash/storage/auth"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// countingPurger counts the purges that it was asked for.
type countingPurger struct {
	Purger
	purges int
}

func (p *countingPurger) Purge(context.Context, []mvcc.Span, evaluate.TableVersion) (number, revision int64, err error) {
	p.purges++
	return 1, servicetest.Revision, nil
}

func (*countingPurger) PurgedAt(context.Context, []mvcc.Span) ([]int64, error) { return nil, nil }

func (*countingPurger) CheckPurge(context.Context) ([]member.PurgeProgress, error) { return nil, nil }

// A purge and its dry run are refused for the same reasons.
func TestPurgeRefusals(t *testing.T) {
	store := servicetest.NewStore()
	purger := new(countingPurger)
	s := &PurgeServer{Base: servicetest.NewBase(t, store), Store: store, Purger: purger}
	servicetest.EnableAuth(t, s.Base, "a", "b")
	expect := func(want codes.Code, user string, ranges ...*historypb.KeyRange) {
		t.Helper()
		_, err := s.Start(servicetest.As(t, user), &historypb.StartPurgeRequest{Ranges: ranges})
		require.Equal(t, want, status.Code(err), "the purge: %v", err)
		_, err = s.Progress(servicetest.As(t, user), &historypb.PurgeProgressRequest{Ranges: ranges, Check: true})
		require.Equal(t, want, status.Code(err), "the dry run: %v", err)
	}
	a := &historypb.KeyRange{Key: []byte("a")}
	expect(codes.OK, auth.Root, a)
	expect(codes.PermissionDenied, "alice", a)
	expect(codes.InvalidArgument, auth.Root)
	expect(codes.InvalidArgument, auth.Root, a, &historypb.KeyRange{})
	expect(codes.InvalidArgument, auth.Root, &historypb.KeyRange{Key: make([]byte, maxPurgeBytes)})

	_, err := store.WriteRecords(t.Context(), member.MigrationTable, 0, []mvcc.RecordWrite{{Key: member.MigrationOn, Value: []byte("{}")}})
	require.NoError(t, err)
	expect(codes.OK, auth.Root, a)
	servicetest.SetCorruptAlarm(s.Base)
	expect(codes.DataLoss, auth.Root, a)
	require.Equal(t, 2, purger.purges)
}
