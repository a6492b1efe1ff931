package planesvc

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/gateway/controlplanes"
	"github.com/pebbledash/pebbledash/gateway/historypb"
	"github.com/pebbledash/pebbledash/gateway/internal/groupquota"
	"github.com/pebbledash/pebbledash/gateway/internal/service/servicetest"
	"github.com/pebbledash/pebbledash/storage/auth"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/route"
)

// unusedMeter enables the service. Only List calls its methods.
type unusedMeter struct{ QuotaMeter }

func newQuotasServer(t *testing.T) (*QuotasServer, *servicetest.Store) {
	t.Helper()
	store := servicetest.NewStore()
	groups := groupquota.New(nil, groupquota.Config{Routes: route.CoreOnly()})
	return &QuotasServer{Base: servicetest.NewBase(t, store), Store: store, PlaneQuotas: unusedMeter{}, GroupQuotas: groups}, store
}

func storedQuotas(t *testing.T, store Store) map[string][]byte {
	t.Helper()
	_, rows, err := store.Records(controlplanes.Table)
	require.NoError(t, err)
	return rows
}

func TestRefusedQuotasAreNotStored(t *testing.T) {
	s, store := newQuotasServer(t)
	servicetest.EnableAuth(t, s.Base, "/a/", "/a0")
	for _, r := range []*historypb.SetQuotaRequest{
		{Prefix: "a"},
		{Prefix: "/a/"},
		{Prefix: "/" + strings.Repeat("a", route.MaxPrefixBytes)},
		{Prefix: "/a", QuotaBytes: -1},
		{Prefix: "group:core", QuotaBytes: -1},
		{Prefix: "group:missing"},
		{Prefix: "group:"},
	} {
		_, err := s.Set(servicetest.As(t, auth.Root), r)
		require.Equal(t, codes.InvalidArgument, status.Code(err), "%v: %v", r, err)
	}
	_, err := s.Set(servicetest.As(t, "alice"), &historypb.SetQuotaRequest{Prefix: "/a", QuotaBytes: 1})
	require.ErrorIs(t, err, rpctypes.ErrGRPCPermissionDenied)
	require.Empty(t, storedQuotas(t, store))
}

// A full table takes no new quota. Its quotas can still be changed and removed.
func TestStoredQuotasAreBounded(t *testing.T) {
	s, store := newQuotasServer(t)
	rows := []mvcc.RecordWrite{controlplanes.Row("", 1)}
	for i := range route.MaxPlanes {
		rows = append(rows, controlplanes.Row(route.Prefix(fmt.Sprint("/", i)), 1))
	}
	_, err := store.WriteRecords(t.Context(), controlplanes.Table, 0, rows)
	require.NoError(t, err)
	set := func(r *historypb.SetQuotaRequest) codes.Code {
		_, err := s.Set(t.Context(), r)
		return status.Code(err)
	}
	require.Equal(t, codes.FailedPrecondition, set(&historypb.SetQuotaRequest{Prefix: "/new", QuotaBytes: 2}))
	require.Equal(t, codes.OK, set(&historypb.SetQuotaRequest{Prefix: "/0", QuotaBytes: 2}))
	require.Equal(t, codes.OK, set(&historypb.SetQuotaRequest{Prefix: "/1", Unset: true}))
	require.Equal(t, codes.OK, set(&historypb.SetQuotaRequest{Prefix: "/new", QuotaBytes: 2}))
}

// racingStore lets another quota overtake the first write.
type racingStore struct{ Store }

func (s racingStore) WriteRecords(ctx context.Context, table string, version int64, writes []mvcc.RecordWrite) (int64, error) {
	if version == 0 {
		if _, err := s.Store.WriteRecords(ctx, table, 0, []mvcc.RecordWrite{controlplanes.Row("/other", 1)}); err != nil {
			return 0, err
		}
	}
	return s.Store.WriteRecords(ctx, table, version, writes)
}

func TestConcurrentQuotasAreBothStored(t *testing.T) {
	s, store := newQuotasServer(t)
	s.Store = racingStore{store}
	_, err := s.Set(t.Context(), &historypb.SetQuotaRequest{Prefix: "/a", QuotaBytes: 2})
	require.NoError(t, err)
	require.Equal(t, map[string][]byte{"/other": []byte("1"), "/a": []byte("2")}, storedQuotas(t, store))
}
