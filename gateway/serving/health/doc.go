// Package health serves etcd's probes: /health, /livez and /readyz, with etcd's responses and metrics. Package gateway
// installs the probes on the client ports and on the metrics listeners. docs/http.md describes when each probe fails.
//
// Liveness fails only if a restart may help. Readiness fails whenever a client's read would fail.
//
// A [Checker] serves the probes of one [Member]. gateway/operators/checkup, in contrast, examines the whole cluster for the
// console.
//
// The handlers may be called concurrently.
package health
