package pages

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/member"
)

func requestPage(etcd Etcd, method, path string) *httptest.ResponseRecorder {
	etcd.Metrics = http.NotFoundHandler()
	w := httptest.NewRecorder()
	NewMux(etcd).ServeHTTP(w, httptest.NewRequest(method, path, nil))
	return w
}

func TestVersion(t *testing.T) {
	etcd := Etcd{ServerVersion: "1", ClusterVersion: "2", StorageVersion: "3"}
	require.JSONEq(t, `{"etcdserver":"1","etcdcluster":"2","storage":"3"}`, requestPage(etcd, http.MethodGet, "/version").Body.String())
	require.Equal(t, http.StatusMethodNotAllowed, requestPage(etcd, http.MethodPost, "/version").Code)
}

func TestProfilesAreOptIn(t *testing.T) {
	for _, on := range []bool{false, true} {
		require.Equal(t, on, requestPage(Etcd{Profiling: on}, http.MethodGet, "/debug/pprof/cmdline").Code == http.StatusOK)
	}
}

func TestProfilesHideArguments(t *testing.T) {
	require.Greater(t, len(os.Args), 1, "go test passes arguments")
	require.Equal(t, os.Args[0], requestPage(Etcd{Profiling: true}, http.MethodGet, "/debug/pprof/cmdline").Body.String())
}

func TestVars(t *testing.T) {
	status := func() member.Status { return member.Status{MemberID: 0x3e, Leader: 0x3f, Index: 11, AppliedIndex: 10} }
	var vars struct {
		CommandLine []string `json:"cmdline"`
		MemStats    struct{ Alloc uint64 }
		Raft        struct {
			ID, Lead              string
			Term, Commit, Applied uint64
		} `json:"raft.status"`
	}
	require.NoError(t, json.Unmarshal(requestPage(Etcd{Status: status}, http.MethodGet, "/debug/vars").Body.Bytes(), &vars))
	require.Empty(t, vars.CommandLine, "it may contain secrets")
	require.Positive(t, vars.MemStats.Alloc)
	require.Equal(t, "3e", vars.Raft.ID)
	require.Equal(t, "3f", vars.Raft.Lead)
	require.EqualValues(t, 11, vars.Raft.Commit)
	require.EqualValues(t, 10, vars.Raft.Applied)
}
