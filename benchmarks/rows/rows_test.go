package rows

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

func allRows(t *testing.T) []*Row {
	t.Helper()
	all, err := All()
	require.NoError(t, err)
	return all
}

func read(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(path)
	require.NoError(t, err)
	return string(text)
}

func TestMethodWithoutRowFails(t *testing.T) {
	known := kvForms()
	delete(known, pb.KV_Put_FullMethodName)
	_, err := known.ofService(pb.File_rpc_proto.Services().ByName("KV"))
	require.ErrorContains(t, err, "etcdserverpb.KV.Put has no row")
}

func TestEveryServedMethodHasRow(t *testing.T) {
	m := server.Run(t, server.Config{Binary: server.PebbledashOnly(t).Path})
	page, err := server.Fetch(t.Context(), nil, m.Endpoint()+"/metrics")
	require.NoError(t, err)
	served := regexp.MustCompile(`grpc_server_started_total{grpc_method="(\w+)",grpc_service="([\w.]+)"`).FindAllStringSubmatch(page, -1)
	require.Greater(t, len(served), 70)
	all := allRows(t)
	for _, match := range served {
		name := "/" + match[2] + "/" + match[1]
		hasRow := slices.ContainsFunc(all, func(r *Row) bool { return r.Method != nil && fullName(r.Method) == name })
		require.True(t, hasRow, "add the descriptor of %s to files", name)
	}
}

const (
	needsSecondCluster = "the benchmark mirror-copy and make kube-move measure the copy"
	needsConversion    = "make kube-convert measures a conversion"
	needsLoss          = "it needs a cluster that has lost or must lose members"
	neverEnds          = "it runs until it is stopped"
)

// unmeasured lists the commands that have no row, with the reasons.
var unmeasured = map[string]string{
	"migrate": needsSecondCluster, "migrate abort": needsSecondCluster, "migrate finish": needsSecondCluster,
	"migrate status": needsSecondCluster, "mirror": needsSecondCluster, "mirror compare": needsSecondCluster,
	"mirror promote": needsSecondCluster, "mirror reset": needsSecondCluster, "mirror status": needsSecondCluster,
	"check": needsConversion, "revert": needsConversion,
	"members recover": needsLoss, "members repair": needsLoss, "members retire": needsLoss, "members shrink": needsLoss,
	"backup follow": neverEnds, "console": neverEnds,
	"history apply": "make kube-undo measures it below a kube-apiserver",
}

func TestEveryCommandHasRow(t *testing.T) {
	all := allRows(t)
	headings := regexp.MustCompile(`(?m)^## ([a-z ]+)$`).FindAllStringSubmatch(read(t, "../../docs/commands.md"), -1)
	require.Greater(t, len(headings), 40)
	for _, match := range headings {
		hasRow := slices.ContainsFunc(all, func(r *Row) bool { return strings.Contains(r.Script+" ", "$PROGRAM "+match[1]+" ") })
		require.NotEqual(t, hasRow, unmeasured[match[1]] != "", "%q needs either a row or a reason in unmeasured", match[1])
	}
}
