// Package scrape serves /metrics. Package gateway installs the handler.
//
// A member has thousands of series, and few of them change between two scrapes. Prometheus' own handler checks, sorts and
// formats all of them each time. This one keeps the text of each series, and formats only those that have changed.
//
// # Invariants
//
//  1. Each scrape collects all metrics anew, and its text is that of Prometheus' handler.
//  2. Prometheus' handler serves all other formats, and reports all errors.
//  3. A series is kept only until a scrape lacks it.
//
// The handler may serve requests concurrently. It sends no response while it holds its lock.
package scrape
