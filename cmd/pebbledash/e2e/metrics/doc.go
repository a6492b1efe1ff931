// Package metrics checks a member's /metrics and traces from outside. It has only tests.
//
//	metrics_test.go   starts members, sends requests, reads /metrics
//	etcd_test.go      compares names, types, labels and buckets with etcd's
//	mixin_test.go     checks the metrics that etcd-mixin's alerts and dashboards read
//	values_test.go    checks the values after known requests
//	released_test.go  checks that the metrics of the previous release still exist
//	lint_test.go      checks the names, as promtool does
//	page_test.go      checks that docs/metrics.md lists every metric
//	traces_test.go    checks that spans arrive at an OpenTelemetry collector
//
// To run the tests:
//
//	go test ./cmd/pebbledash/e2e/metrics -count=1
//
// Add -rewrite to regenerate docs/metrics.md, and to record the list of etcd's metrics from a real etcd.
package metrics
