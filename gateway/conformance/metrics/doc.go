// Package metrics checks a member's /metrics and traces from outside. It has only tests.
//
//	metrics_test.go   starts members, sends requests, reads /metrics
//	etcd_test.go      compares names, types, labels and buckets with etcd's
//	mixin_test.go     the metrics that etcd-mixin's alerts and dashboards read
//	values_test.go    the values after known requests
//	released_test.go  the metrics of earlier releases still exist
//	lint_test.go      the names, as promtool checks them
//	page_test.go      docs/metrics.md lists every metric
//	traces_test.go    spans arrive at an OpenTelemetry collector
//
//	go test ./gateway/conformance/metrics -count=1
//	go test ./gateway/conformance/metrics -count=1 -rewrite   the page, and the list of
//	                                                          etcd's metrics, from a real etcd
package metrics
