package backups

import (
	"encoding/json"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/pebbledash/pebbledash/pkg/testing/etcdclient"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// "backup create" uses a member with a CORRUPT alarm only as a last resort. A backup from such a member never becomes
// the base of an incremental backup.
func TestBackupDuringCorruptAlarm(t *testing.T) {
	t.Parallel()
	members, err := server.StartCluster(t.Context(), server.Config{Binary: server.PebbledashOnly(t).Path, DataDir: filepath.Join(t.TempDir(), "data")}, 2)
	require.NoError(t, err)
	for _, m := range members {
		t.Cleanup(func() { _ = m.Kill() })
	}
	c := etcdclient.New(t, clientv3.Config{}, members[0].Endpoint())
	put, err := c.Put(t.Context(), "k", "v")
	require.NoError(t, err)
	_, err = pb.NewMaintenanceClient(c.ActiveConnection()).Alarm(t.Context(),
		&pb.AlarmRequest{Action: pb.AlarmRequest_ACTIVATE, MemberID: put.Header.MemberId, Alarm: pb.AlarmType_CORRUPT})
	require.NoError(t, err)

	r := Repository{server.PebbledashOnly(t).Path, []string{"--repository=" + t.TempDir()}}
	create := func(endpoints string) string {
		out, err := r.Command(t.Context(), "create", "-w", "json", "--endpoints="+endpoints).Output()
		require.NoError(t, err)
		var report struct{ Member, Kind string }
		require.NoError(t, json.Unmarshal(out, &report))
		return report.Member + " " + report.Kind
	}
	suspect := members[0].Endpoint()
	both := suspect + "," + members[1].Endpoint()
	require.Equal(t, "m2 full", create(both))
	require.Equal(t, "m2 incremental", create(both))
	require.Equal(t, "m1 full", create(suspect))
	require.Equal(t, "m2 full", create(both))
	metrics, err := server.Fetch(t.Context(), nil, members[1].Endpoint()+"/metrics")
	require.NoError(t, err)
	require.Contains(t, metrics, "\npebbledash_gateway_sent_change_sets_total 1\n", "only the incremental backup counts")
	require.NoError(t, members[1].Kill())
	require.Equal(t, "m1 full", create(suspect), "the only copy that is left must be saved")
}
