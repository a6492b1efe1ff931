package metrics

import (
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

const page = "../../../../docs/metrics.md"

const pageHead = `# Metrics

Every member serves these metrics at /metrics, in Prometheus' format.
[monitoring.md](monitoring.md) says how to use them. ` + "`go test ./cmd/pebbledash/e2e/metrics -rewrite`" + `
writes this page.

A metric that etcd has keeps etcd's name, type, labels and buckets. etcd has one raft log and
Pebbledash has several: metrics of the log are sums over all groups, and metrics of the leader
are about the group core. Also:

* etcd_mvcc_delete_total counts deleted keys, not requests.
* Both sizes of the database count the stored versions before compression, as the quota does.
  pebbledash_engine_disk_usage_bytes is the size on disk.
* pebbledash_flowcontrol_rejected_requests_total appears with the first refused request.

| only in Pebbledash | type | labels | meaning |
| --- | --- | --- | --- |
`

const omittedSectionHead = `
Metrics of etcd 3.7 that Pebbledash does not have:

| metric | reason |
| --- | --- |
`

// testPage compares docs/metrics.md with the scraped metrics.
func testPage(t *testing.T, scrapes []scrape) {
	t.Helper()
	var b strings.Builder
	b.WriteString(pageHead)
	help := map[string]string{}
	for _, s := range scrapes {
		for name, f := range s.families {
			help[name] = f.GetHelp()
		}
	}
	all := describe(scrapes)
	for _, name := range slices.Sorted(maps.Keys(all)) {
		if !strings.HasPrefix(name, "pebbledash_") {
			continue
		}
		kind, rest, _ := strings.Cut(all[name], " {")
		labels, _, _ := strings.Cut(rest, "}")
		fmt.Fprintf(&b, "| %s | %s | %s | %s |\n", name, kind, strings.ReplaceAll(labels, ",", ", "), help[name])
	}
	b.WriteString(omittedSectionHead)
	for _, name := range slices.Sorted(maps.Keys(omittedMetrics)) {
		fmt.Fprintf(&b, "| %s | %s |\n", name, omittedMetrics[name])
	}
	if *rewrite {
		require.NoError(t, os.WriteFile(page, []byte(b.String()), 0o644))
	}
	is, err := os.ReadFile(page)
	require.NoError(t, err)
	require.Equal(t, b.String(), string(is), "go test ./cmd/pebbledash/e2e/metrics -rewrite updates the page")
}
