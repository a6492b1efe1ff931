package rights

import (
	"fmt"
	"strings"
	"testing"
	"text/tabwriter"

	"github.com/cockroachdb/datadriven"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// TestTenantsSeeOnlyTheirOwn sends each request in testdata/tenants.txt as two tenants and as root.
func TestTenantsSeeOnlyTheirOwn(t *testing.T) {
	t.Parallel()
	m := start(t, newAuthority(t), server.Config{Args: []string{
		"--etcd-prefix=/*", "--audit-webhook-allowed-cn=*", "--control-plane-quota-bytes=/birch#10000",
	}})
	tenants := []string{"acorn", "birch"}
	for _, name := range tenants {
		m.addUser(t, name, "/"+name+"/", "/"+name+"0")
		_, err := m.root.RoleGrantPermission(t.Context(), name, "/"+name+"/", "/"+name+"0", clientv3.PermissionType(clientv3.PermReadWrite))
		require.NoError(t, err)
		// The value nearly fills the quota, so that the overview has a finding.
		m.put(t, "/"+name+"/configmaps/"+name+"-shop/settings",
			`{"apiVersion":"v1","kind":"Thing","metadata":{"name":"x"},"spec":"value-of-`+name+`"}`+strings.Repeat(" ", 9000))
	}
	m.enableAuth(t)
	datadriven.RunTest(t, "testdata/tenants.txt", func(t *testing.T, d *datadriven.TestData) string {
		var out strings.Builder
		table := tabwriter.NewWriter(&out, 0, 0, 2, ' ', 0)
		fmt.Fprintln(table, "acorn\tbirch\troot\trequest")
		for row := range strings.SplitSeq(d.Input, "\n") {
			for _, user := range append(tenants, "root") {
				cell, body := m.sendToListener(t, d.Cmd, caller{user, m.clientTLS(t, user)}, strings.Replace(row, "API/", apiPath, 1))
				for _, name := range tenants {
					if strings.Contains(body, "value-of-"+name) {
						cell += "+" + name
					} else if (strings.Contains(body, "/"+name) && !strings.Contains(row, "/"+name)) ||
						(strings.Contains(body, name+"-shop") && !strings.Contains(row, name+"-shop")) {
						cell += "+(" + name + ")"
					}
					require.False(t, user != name && user != "root" && strings.Contains(cell, name), "%s asks for %s: %s", user, row, body)
				}
				fmt.Fprint(table, cell, "\t")
			}
			fmt.Fprintln(table, row)
		}
		require.NoError(t, table.Flush())
		return out.String()
	})
}
